"""Runs the scheduling tests with compiled kernels, unless a test selects the interpreter.

On a new machine, importing this file compiles the kernels, which takes minutes.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from taskquorum_server.scheduling.kernels import jit

TIMEOUT_S = 1200

COMPILED = jit.use_machine_code()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.timeout(TIMEOUT_S))


@pytest.fixture(autouse=True)
def compiled_kernels() -> Iterator[None]:
    """Fails a test in which a kernel got other types than it was compiled for, and was therefore interpreted."""
    COMPILED.mismatched.clear()
    yield
    jit.use_machine_code(COMPILED)
    assert not COMPILED.mismatched
