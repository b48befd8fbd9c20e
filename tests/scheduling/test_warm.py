"""Tests that the warm-up reaches every kernel that the scheduler calls. Any other kernel would always be interpreted."""

import ast
import importlib
import subprocess
import sys
from pathlib import Path

from taskquorum_server import scheduling
from taskquorum_server.scheduling.kernels import jit


def test_every_kernel_that_the_scheduler_calls_is_compiled() -> None:
    called = set()
    for path in Path(scheduling.__file__).parent.glob("*.py"):
        names = vars(importlib.import_module(f"{scheduling.__name__}.{path.stem}".removesuffix(".__init__")))
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(func=ast.Name(id=name)):
                    called.add(names.get(name))
                case ast.Call(func=ast.Attribute(value=ast.Name(id=module), attr=name)) if module in names:
                    called.add(getattr(names[module], name, None))
    compiled = [function for function in called if getattr(function, "__wrapped__", None) in jit.KERNELS]
    assert len(compiled) >= 50
    assert not [function.__name__ for function in called if function in jit.KERNELS]


def test_the_compiled_kernels_run_without_numba_and_llvm() -> None:
    program = (
        "import sys; from taskquorum_server.scheduling import warmup; from taskquorum_server.scheduling.kernels import jit; "
        "warmup.warm(); print(jit.is_interpreted(), *sorted({'numba', 'llvmlite'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout.split() == (["False", "llvmlite"] if sys.platform == "darwin" else ["False"]), done.stderr
