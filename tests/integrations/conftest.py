"""Fixtures for the tests that use the real model SDKs and frameworks.

These packages can call out by themselves, so the tests run only in a network namespace that has nothing but loopback.
`python -m tests.integrations` starts pytest in such a namespace.
"""

import os
import socket
from collections.abc import Iterator

import pytest

from taskquorum.testing import LocalCluster
from tests.integrations.fake_provider import FakeProvider
from tests.support.cluster import LONG_LEASE_S

# Otherwise LiteLLM tries to download these lists.
os.environ.update(LITELLM_LOCAL_MODEL_COST_MAP="True", LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS="True")


@pytest.fixture(scope="module", autouse=True)
def only_loopback() -> Iterator[None]:
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        pytest.skip("these tests need their own network namespace. Run them with `python -m tests.integrations`.")
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            patch.delenv(name)
        patch.setenv("OPENAI_AGENTS_DISABLE_TRACING", "1")
        yield


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeProvider]:
    """A new fake provider. Clients that are created during the test use it by default."""
    with FakeProvider() as fake:
        for name, value in fake.environment.items():
            monkeypatch.setenv(name, value)
        yield fake


@pytest.fixture(scope="module")
def cluster(only_loopback: None) -> Iterator[LocalCluster]:
    """One node inside the namespace, shared by the tests of a module."""
    with LocalCluster(lease_s=LONG_LEASE_S) as local:
        yield local


@pytest.fixture
def durable_runs():
    import agents

    from taskquorum.integrations.openai_agents import make_runs_durable

    agents.set_tracing_disabled(True)
    before = agents.run.get_default_agent_runner()
    make_runs_durable()
    yield
    agents.run.set_default_agent_runner(before)
