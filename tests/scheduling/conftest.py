"""Kernels are tested in machine code, but where a test asks for the interpreter.

Whoever comes first compiles the kernels that it calls, which can take minutes on a new machine: the bound is wider here.
"""

from pathlib import Path

import pytest

from taskquorum_server.scheduling.kernels import jit

COMPILING_S = 1200

jit.use_machine_code()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if Path(__file__).parent in item.path.parents:
            item.add_marker(pytest.mark.timeout(COMPILING_S))
