"""Loads the compiled kernels into this process, which takes milliseconds and does not import numba.

The kernels are normally a shared library. A machine that compiled them without a linker has only their object file, and llvmlite
then links it in memory.
"""

import ctypes
import logging
import pickle
import subprocess
import sys
import zlib
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any, Final

import numpy as np

from taskquorum_server.scheduling.kernels import prebuilt

LOG = logging.getLogger("taskquorum.policy")
COMPILING_S: Final = 3_600.0
_CHECKSUM_BYTES: Final = 4
_ENTRY_POINT: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object, ctypes.py_object)
"""The C signature that `entry_points` generates. An entry point is called with the GIL held, and releases it itself."""


class KernelsUnavailableError(Exception):
    """The kernels could not be compiled or loaded."""


class Library:
    """The compiled kernels in one file. Raises OSError if the file is damaged or cannot be loaded."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.mismatched: set[str] = set()
        """Names of the kernels that were interpreted at least once, because they were compiled for other argument types."""
        # Loading a damaged file would crash the process instead of raising an exception.
        content = path.read_bytes()
        if content[-_CHECKSUM_BYTES:] != checksum(content[:-_CHECKSUM_BYTES]):
            raise OSError("the file does not match its checksum")
        self._address_of = _open_library(path) if path.suffix == prebuilt.LIBRARY else _link_in_memory(content)

    def compiled(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Returns the compiled version of a kernel, or `function` itself for a kernel that only other kernels call."""
        address = self._address_of(symbol(function))
        if not address:
            return function
        entry_point = _ENTRY_POINT(address)
        array_type = np.ndarray

        @wraps(function)
        def call(*arguments: Any) -> Any:
            try:
                return entry_point(arguments, array_type)
            except RuntimeError as failure:
                raise _unpickle(failure.args[0], function.__name__) from None
            except (TypeError, OverflowError) as mismatch:
                self._report(function.__name__, mismatch)
            return function(*arguments)

        return call

    def _report(self, name: str, mismatch: Exception) -> None:
        if name not in self.mismatched:
            self.mismatched.add(name)
            LOG.warning("a call of the kernel %s is interpreted, which is slow: %s. Please report this bug.", name, mismatch)


def symbol(function: Callable[..., Any]) -> str:
    """Returns the name of a kernel's entry point."""
    return f"taskquorum_{function.__module__.rpartition('.')[2]}_{function.__name__}"


def checksum(code: bytes) -> bytes:
    """Returns the bytes that are appended to a file with compiled kernels. Linkers and loaders ignore them."""
    return zlib.crc32(code).to_bytes(_CHECKSUM_BYTES, "little")


def load() -> Library | None:
    """Returns the compiled kernels, or None if this machine has none that can be loaded."""
    for path in prebuilt.files():
        try:
            if not (prebuilt.is_trusted(path) and prebuilt.is_trusted(path.parent)):
                raise PermissionError("other users can write to the file or its directory. Correct their owner and mode")
            return Library(path)
        except (OSError, ImportError) as error:
            LOG.warning("the compiled kernels in %s cannot be loaded: %s", path, error)
    return None


def build() -> Library:
    """Compiles the kernels in a low-priority subprocess, which takes minutes, and loads them.

    Raises:
        KernelsUnavailableError: The compilation failed, or its result cannot be loaded.
    """
    command = [sys.executable, "-m", "taskquorum_server.scheduling.warmup", "--background"]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMPILING_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise KernelsUnavailableError(str(error)) from error
    if done.returncode != 0:
        raise KernelsUnavailableError((done.stderr.strip().splitlines() or [f"exit code {done.returncode}"])[-1])
    if (library := load()) is None:
        raise KernelsUnavailableError("the compiler's output cannot be loaded")
    return library


def _unpickle(pickled: bytes, kernel: str) -> Exception:
    """Returns the exception that a kernel raised. Only constant messages are available."""
    kind, details, *_ = pickle.loads(pickled)
    error: Exception = (kind or RuntimeError)(*(detail for detail in details or () if isinstance(detail, str)))
    error.add_note(f"It was raised in the compiled kernel {kernel}.")
    return error


def _open_library(path: Path) -> Callable[[str], int]:
    library = ctypes.PyDLL(str(path))
    return lambda name: ctypes.cast(getattr(library, name, 0), ctypes.c_void_p).value or 0


def _link_in_memory(code: bytes) -> Callable[[str], int]:
    from llvmlite import binding as llvm

    llvm.initialize_native_target()
    llvm.initialize_native_asmprinter()
    machine = llvm.Target.from_triple(llvm.get_process_triple()).create_target_machine(jit=True)
    engine = llvm.create_mcjit_compiler(llvm.parse_assembly(""), machine, use_lmm=True)
    engine.add_object_file(llvm.ObjectFileRef.from_data(code))
    engine.finalize_object()
    return lambda name: int(engine.get_function_address(name))
