"""Fixtures that several tests of the SDK share."""

import os
import uuid
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from taskquorum import AsyncClient
from taskquorum.client import transport
from tests.support.cluster import Node

from .fake import fake_servers
from .proxy import RecordingProxy
from .shared_cluster import PORT_VARIABLE, shared_cluster

UNFINISHED = ["blocked", "delayed", "waiting", "ready", "assigned", "running", "input_required", "parked"]


@pytest.fixture(scope="session")
def shared_node() -> Iterator[Node]:
    """One node for all tests of this folder."""
    if port := os.environ.get(PORT_VARIABLE):
        yield Node("node-1", int(port), command=[], log=Path(os.devnull))
        return
    with shared_cluster() as cluster:
        [node] = cluster.nodes.values()
        yield node


@pytest.fixture
def url(shared_node: Node) -> Iterator[str]:
    """The URL of the shared node. Agents and unfinished tasks are removed after the test, so that no later test meets them."""
    yield shared_node.url
    for agent in shared_node.call("GET", "/agents").body["items"]:
        shared_node.call("DELETE", f"/agents/{agent['agent_id']}")
    for _ in range(100):  # One request cancels a limited number of tasks.
        answer = shared_node.call("POST", "/tasks/bulk", {"action": "cancel", "filter": {"status": UNFINISHED}})
        assert answer.status == 200, answer.raw
        if not answer.body["done"]:
            break


@pytest.fixture
async def client(url: str) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(url) as client:
        yield client


@pytest.fixture(params=["stream", "poll"])
async def any_url(request: pytest.FixtureRequest, url: str) -> AsyncIterator[str]:
    """Runs a test twice: with the shared node, and with a fake that lacks the routes of streams, which agents must poll."""
    if request.param == "stream":
        yield url
    else:
        async with fake_servers(has_streams=False) as (_, [server]):
            yield server.url


@pytest.fixture
def proxy(url: str) -> Iterator[RecordingProxy]:
    proxy = RecordingProxy(url)
    yield proxy
    proxy.stop()


@pytest.fixture
def task_type() -> str:
    """A task type that no other test uses, for tests that list or count tasks."""
    return uuid.uuid4().hex


@pytest.fixture
def three_tries(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a call to one server try three times without a pause, and then give up because the next pause exceeds its timeout.

    A short timeout would end the call too, but the number of tries and the end of the error's text would then depend on timing.
    """
    monkeypatch.setattr(transport, "backoff_s", lambda attempt: 0.0 if attempt < 3 else 3_600.0)
