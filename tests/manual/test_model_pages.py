"""Runs the pages that use model SDKs, in a network namespace that has only loopback and against the fake provider."""

from pathlib import Path

import pytest

from tests.integrations.conftest import only_loopback  # noqa: F401 — the fixture applies to this module.
from tests.integrations.fake_provider import FakeProvider
from tests.manual.pages import MODEL_PAGES, ROOT, Reader, read_blocks
from tests.support.cluster import Node


@pytest.mark.cluster
@pytest.mark.timeout(400)
@pytest.mark.parametrize("page", [page for page in MODEL_PAGES if read_blocks(ROOT / page)])
@pytest.mark.slow_cases
def test_examples_run_as_printed(page: str, node: Node, tmp_path: Path) -> None:
    with FakeProvider() as provider:
        # The SDKs take long to compile, so these pages use the bytecode that was written when the packages were installed.
        reader = Reader(node, tmp_path, provider.environment)
        try:
            reader.follow(ROOT / page)
        finally:
            reader.stop_agents()
