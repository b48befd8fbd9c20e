"""How the kernels become machine code: one decorator for each kind.

A kernel is a plain Python function until `use_machine_code` replaces all of them, where they are defined and where they are
imported. Both decide the same, because they are the same sources; interpreted ones need no numba, whose loading takes a second
and 60 MB, and are quick enough for a few agents.

numba counts references to every array that a kernel takes out of a tuple, with atomic instructions: that took longer than the
work (six times as long in all for 10,000 decisions with 1,000 agents), and twice as long to compile. A kernel that allocates
nothing needs no counts, for its caller holds the arrays.
"""

import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final, TypeVar, cast

Kernel = TypeVar("Kernel", bound=Callable[..., Any])
PACKAGE: Final = "taskquorum_server.scheduling"
COMPILATION: Final = f"{PACKAGE}.kernels.compilation"

_makers: dict[Callable[..., Any], Callable[[], Callable[..., Any]]] = {}
"""What makes the machine code of each kernel, by its Python function."""
_machine_code: dict[Callable[..., Any], Callable[..., Any]] = {}
"""What they have made."""
_interpreted = True


def use_machine_code() -> None:
    """Replaces the kernels. numba reads or compiles each at its first call: `warmup.warm` calls them all."""
    global _interpreted
    import_module(COMPILATION)
    for function in list(_makers):
        _compiled(function)
    _replace(_machine_code)
    _interpreted = False


@contextmanager
def machine_code_in_this_thread() -> Iterator[None]:
    """Within it, this thread calls machine code, and so loads it, while all others go on with the interpreted kernels."""
    import_module(COMPILATION)
    by_thread = {function: _ByThread(function, _compiled(function)) for function in list(_makers)}
    _replace(dict(by_thread))
    try:
        yield
    finally:
        _replace({kernel: function for function, kernel in by_thread.items()})


class _ByThread:
    """A kernel that is machine code for the thread that made it."""

    def __init__(self, function: Callable[..., Any], code: Callable[..., Any]) -> None:
        self._function, self._code, self._thread = function, code, threading.get_ident()

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        return (self._code if threading.get_ident() == self._thread else self._function)(*arguments, **named)

    @property
    def _numba_type_(self) -> Any:
        """What numba takes it for, if a caller is not in its cache and must be compiled."""
        return import_module("numba").typeof(self._code)


def use_interpreter() -> None:
    """Undoes `use_machine_code`, for a comparison of both."""
    global _interpreted
    _replace({code: function for function, code in _machine_code.items()})
    _interpreted = True


def is_interpreted() -> bool:
    return _interpreted


def _compiled(function: Callable[..., Any]) -> Callable[..., Any]:
    if function not in _machine_code:
        _machine_code[function] = _makers[function]()
    return _machine_code[function]


def _replace(found: dict[Callable[..., Any], Callable[..., Any]]) -> None:
    for name, module in list(sys.modules.items()):
        if name.startswith(PACKAGE):
            names = vars(module)
            for key, value in list(names.items()):
                if callable(value) and (other := found.get(value)) is not None:
                    names[key] = other


def _register(function: Kernel, make: Callable[[], Callable[..., Any]]) -> Kernel:
    _makers[function] = make
    return function if _interpreted else cast(Kernel, _compiled(function))


def _kernel(function: Kernel, **options: bool) -> Kernel:
    return _register(function, lambda: import_module(COMPILATION).compiled(function, **options))


def replaced_by(module: str, name: str) -> Callable[[Kernel], Kernel]:
    """A function in whose place compiled kernels call something that was written for them."""
    return lambda function: _register(function, lambda: getattr(import_module(module), name))


def kernel(function: Kernel) -> Kernel:
    """Works on its arguments alone, allocates nothing, copies no array into another; numba says "NRT required" where that
    is not so."""
    return _kernel(function, _nrt=False)


def inlined(function: Kernel) -> Kernel:
    """A small `kernel` that becomes part of its callers."""
    return _kernel(function, _nrt=False, forceinline=True)


def allocating(function: Kernel) -> Kernel:
    """A kernel that makes or copies arrays."""
    return _kernel(function, _nrt=True)
