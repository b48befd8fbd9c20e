"""Compiles the kernels with numba into files that `library` loads without numba.

Sample calls show which kernels Python code calls, and with which types of arrays. numba compiles each of those kernels to LLVM's
intermediate representation. That code is combined with `entry_points` and `numba_runtime` into one object file, which the
system's C compiler links into a shared library.
"""

import inspect
import os
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import numba
import numpy as np
from llvmlite import binding as llvm

from taskquorum_server.scheduling.kernels import entry_points, jit, library, numba_runtime, prebuilt
from taskquorum_server.scheduling.kernels.jit import Function

Signatures = dict[Function, tuple[Any, ...]]
"""Maps each kernel that Python code calls to the numba types of its arguments."""

LINKING_S: Final = 300.0
_SCALARS: Final = {int: numba.int64, float: numba.float64, bool: numba.boolean, np.uint64: numba.uint64}
"""The numba type for each annotation of a scalar. A sample value would not do, because interpreted kernels return other types."""
_TRIPLE: Final = llvm.get_process_triple()
_CPU: Final = prebuilt.LEVEL if prebuilt.has_level() else "x86-64" if _TRIPLE.startswith("x86_64") else "generic"
"""The processor to compile for. It is not the exact model, so that other machines can use the same files."""

vars(numba.config).update(CPU_NAME=_CPU, CPU_FEATURES="", DISABLE_JIT=False)


def compile_into(directory: Path, call_kernels: Callable[[], object]) -> None:
    """Compiles the kernels that `call_kernels` calls, and stores them in `directory` once that function has run with them."""
    code = object_code(compile_kernels(record_signatures(call_kernels)))
    with tempfile.TemporaryDirectory(dir=directory) as scratch:
        unlinked = Path(scratch, prebuilt.stem() + prebuilt.OBJECT)
        unlinked.write_bytes(code)
        linked = _link(unlinked)
        _append_checksum(unlinked)
        _check(linked or unlinked, call_kernels)
        for path in filter(None, (linked, unlinked)):
            path.replace(directory / path.name)


def record_signatures(call_kernels: Callable[[], object]) -> Signatures:
    """Runs `call_kernels` with interpreted kernels, and returns the types of the calls that do not come from another kernel."""
    signatures: Signatures = {}
    depth = 0

    def recording(function: Function) -> Function:
        def call(*arguments: Any) -> Any:
            nonlocal depth
            if depth == 0:
                declared = inspect.get_annotations(function, eval_str=True)
                named = zip(inspect.signature(function).parameters, arguments, strict=True)
                types = tuple(_SCALARS.get(declared[name]) or numba.typeof(value) for name, value in named)
                if signatures.setdefault(function, types) != types:
                    raise TypeError(f"{function.__name__} must always get the same types, got {signatures[function]} and {types}")
            depth += 1
            try:
                return function(*arguments)
            finally:
                depth -= 1

        return call

    # The kernels' hash functions overflow on purpose.
    with jit.substituted({function: recording(function) for function in jit.KERNELS}), np.errstate(over="ignore"):
        call_kernels()
    return signatures


def compile_kernels(signatures: Signatures) -> dict[str, Any]:
    """Returns numba's compilation result for each kernel, by the name of its entry point."""
    unwrapped = {"no_cpython_wrapper": True, "no_cfunc_wrapper": True}
    dispatchers = {function: numba.njit(**unwrapped, **options)(function) for function, options in jit.KERNELS.items()}
    intrinsics = {function: getattr(import_module(module), name) for function, (module, name) in jit.INTRINSICS.items()}
    with jit.substituted(dispatchers | intrinsics):
        for function, types in signatures.items():
            dispatchers[function].compile(types)
    return {library.symbol(function): dispatchers[function].overloads[types] for function, types in signatures.items()}


def object_code(kernels: Mapping[str, Any]) -> bytes:
    """Returns an object file with the compiled kernels, which exports only their entry points."""
    # macOS links the kernels in memory, about 2 GiB from the C library. On arm64, the small model's calls reach only 128 MiB.
    code_model = "large" if "-apple-" in _TRIPLE else "small"
    machine = llvm.Target.from_triple(_TRIPLE).create_target_machine(cpu=_CPU, opt=3, reloc="pic", codemodel=code_model)
    module = llvm.parse_assembly(str(entry_points.generate(kernels)))
    builder = llvm.create_pass_builder(machine, llvm.create_pipeline_tuning_options(speed_level=1))
    builder.getModulePassManager().run(module, builder)
    for compiled in kernels.values():
        module.link_in(llvm.parse_assembly(compiled.library.get_llvm_str()))
    runtime = llvm.parse_assembly(numba_runtime.SOURCE)
    runtime.triple = module.triple
    runtime.data_layout = module.data_layout
    module.link_in(runtime)
    for value in (*module.functions, *module.global_variables):
        if not value.is_declaration and value.name not in kernels and not value.name.startswith("llvm."):
            value.linkage = "internal"
    passes = llvm.create_new_module_pass_manager()
    passes.add_global_dead_code_eliminate_pass()
    passes.add_dead_arg_elimination_pass()
    passes.run(module, llvm.create_pass_builder(machine, llvm.create_pipeline_tuning_options()))
    module.verify()
    numba_runtime.check_complete(value.name for value in (*module.functions, *module.global_variables) if value.is_declaration)
    return bytes(machine.emit_object(module))


def _link(unlinked: Path) -> Path | None:
    """Links an object file into a shared library next to it.

    Returns None if this machine has no working C compiler, or cannot load libraries from that directory (`noexec`).
    """
    linked = unlinked.with_suffix(prebuilt.LIBRARY)
    # On macOS, appending the checksum would invalidate the library's code signature.
    if sys.platform == "darwin":
        return None
    command = [*shlex.split(os.environ.get("CC") or "cc"), "-shared", "-s", "-o", str(linked), str(unlinked), "-lm"]
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=LINKING_S, check=True)
        _append_checksum(linked)
        library.Library(linked)
    except (OSError, subprocess.SubprocessError) as error:
        library.LOG.warning("the kernels were not linked, so a node needs more memory to load them: %s", error)
        return None
    return linked


def _append_checksum(path: Path) -> None:
    """The file is not synced. If a crash damages it, the checksum fails and the kernels are compiled again."""
    with path.open("r+b") as file:
        file.write(library.checksum(file.read()))


def _check(path: Path, call_kernels: Callable[[], object]) -> None:
    """Runs the compiled kernels, so that code that does not work crashes this process instead of a node."""
    compiled = jit.use_machine_code(library.Library(path))
    try:
        call_kernels()
    finally:
        jit.use_interpreter()
    if compiled.mismatched:
        raise TypeError(
            f"the kernels {', '.join(sorted(compiled.mismatched))} were called with other argument types than they were compiled "
            "for. Pass the same types in every call, including the calls in warmup.py"
        )
