"""Provides the decorators that register kernels, and switches between interpreted and compiled kernels.

A kernel is a plain Python function until `use_machine_code` replaces it in every module that defines or imports it. Both versions
come from the same source and make the same decisions. numba compiles the kernels ahead of time (see `compilation`), so a process
that only runs them never imports numba.

numba uses atomic reference counting for every array that a kernel reads from a tuple. That overhead made 10,000 decisions with
1,000 agents six times slower and doubled the compilation time. `kernel` and `inlined` therefore turn it off, which is safe for
kernels that do not allocate, because the caller keeps the arrays alive.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, TypeVar, cast

from taskquorum_server.scheduling.kernels import library

Function = Callable[..., Any]
Kernel = TypeVar("Kernel", bound=Function)
PACKAGE: Final = "taskquorum_server.scheduling"

KERNELS: Final[dict[Function, dict[str, bool]]] = {}
"""Maps each kernel's Python function to the options with which numba compiles it."""
INTRINSICS: Final[dict[Function, tuple[str, str]]] = {}
"""Maps each function that is declared with `replaced_by` to the module and name of its replacement."""

_library: library.Library | None = None
_machine_code: dict[Function, Function] = {}
"""Maps each kernel's Python function to the version from `_library`."""


def use_machine_code(compiled: library.Library | None = None) -> library.Library:
    """Switches to the compiled kernels and returns them. By default it loads them, and compiles them first if necessary."""
    global _library
    compiled = compiled or _library or library.load() or library.build()
    use_interpreter()
    _library = compiled
    _machine_code.update({function: compiled.compiled(function) for function in KERNELS})
    _replace(_machine_code)
    return compiled


def use_interpreter() -> None:
    """Switches back to the interpreted kernels."""
    global _library
    _replace({code: function for function, code in _machine_code.items()})
    _machine_code.clear()
    _library = None


def is_interpreted() -> bool:
    return _library is None


@contextmanager
def substituted(substitutes: Mapping[Function, Function]) -> Iterator[None]:
    """Temporarily replaces interpreted kernels with other functions, in every module that defines or imports them."""
    replaced = _replace(substitutes)
    try:
        yield
    finally:
        for names, key, function in replaced:
            names[key] = function


def _replace(found: Mapping[Function, Function]) -> list[tuple[dict[str, Any], str, Function]]:
    """Replaces functions in the package's modules, and returns the namespace, name and earlier value of each."""
    replaced = []
    for name, module in list(sys.modules.items()):
        if name.startswith(PACKAGE):
            names = vars(module)
            for key, value in list(names.items()):
                if callable(value) and (other := found.get(value)) is not None:
                    names[key] = other
                    replaced.append((names, key, value))
    return replaced


def _kernel[Kernel: Function](function: Kernel, **options: bool) -> Kernel:
    KERNELS[function] = options
    if _library is None:
        return function
    return cast(Kernel, _machine_code.setdefault(function, _library.compiled(function)))


def replaced_by(module: str, name: str) -> Callable[[Kernel], Kernel]:
    """Declares that compiled kernels call `name` from `module` instead of the decorated function."""

    def register(function: Kernel) -> Kernel:
        INTRINSICS[function] = module, name
        return function

    return register


def kernel[Kernel: Function](function: Kernel) -> Kernel:
    """Declares a kernel that neither allocates nor copies arrays. If it does, numba fails with "NRT required"."""
    return _kernel(function, _nrt=False)


def inlined[Kernel: Function](function: Kernel) -> Kernel:
    """Declares a small non-allocating kernel that is inlined into its callers."""
    return _kernel(function, _nrt=False, forceinline=True)


def allocating[Kernel: Function](function: Kernel) -> Kernel:
    """Declares a kernel that allocates or copies arrays."""
    return _kernel(function, _nrt=True)
