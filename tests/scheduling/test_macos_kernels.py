"""Tests that kernels which are compiled for macOS on arm64 can be loaded there.

LLVM generates and relocates code in the same way on every machine, so these tests run anywhere. They never call the code. Each
runs this file as a program, because LLVM aborts the process if a call cannot reach its target.
"""

import ctypes
import math
import mmap
import re
import struct
import subprocess
import sys
from unittest import mock

import pytest

from tests.support.checkout import ROOT

TRIPLE = "arm64-apple-darwin24.6.0"
SYSTEM_LIBRARIES_OFFSET = 2 << 30
"""macOS maps the C library at least this far from a program and its new mappings."""
MACH_O_HEADER_BYTES = 32
LC_SYMTAB = 2


@pytest.mark.timeout(1_500)
@pytest.mark.parametrize("kernels", ["one", "all"])
@pytest.mark.slow_cases
def test_the_kernels_load_far_from_the_c_library(kernels):
    command = [sys.executable, "-m", "tests.scheduling.test_macos_kernels", kernels]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=1_400, check=False)
    assert done.returncode == 0, done.stderr[-2_000:]
    assert int(done.stdout) >= (1 if kernels == "one" else 30)


def calls_the_c_library(count):
    return math.exp(count)


def compiled_kernels(which):
    import numba
    from llvmlite.binding import ExecutionEngine

    from taskquorum_server.scheduling import warmup
    from taskquorum_server.scheduling.kernels import compilation

    if which == "all":
        # Generating code for this machine rewrites a module with its processor's instructions, so that must happen on a copy.
        add_module = ExecutionEngine.add_module
        with mock.patch.object(ExecutionEngine, "add_module", lambda engine, module: add_module(engine, module.clone())):
            return compilation.compile_kernels(compilation.record_signatures(warmup.call_all_kernels))
    dispatcher = numba.njit(no_cpython_wrapper=True, no_cfunc_wrapper=True)(calls_the_c_library)
    dispatcher.compile((numba.int64,))
    return {"taskquorum_sample": dispatcher.overloads[numba.int64,]}


def undefined_symbols(code):
    """Returns the names that a Mach-O object file imports."""
    at = MACH_O_HEADER_BYTES
    while (command := struct.unpack_from("<II", code, at))[0] != LC_SYMTAB:
        at += command[1]
    table, count, strings = struct.unpack_from("<III", code, at + 8)
    symbols = struct.iter_unpack("<IBBHQ", code[table : table + 16 * count])
    return [code[strings + name :].partition(b"\0")[0].decode() for name, _, section, _, _ in symbols if section == 0]


def load_for_macos(kernels):
    """Returns the number of kernels that have an address after loading."""
    from llvmlite import binding as llvm

    from taskquorum_server.scheduling.kernels import compilation, library

    llvm.initialize_all_targets()
    llvm.initialize_all_asmprinters()
    layout = str(llvm.Target.from_triple(TRIPLE).create_target_machine().target_data)
    parse = llvm.parse_assembly

    def parse_for_macos(text):
        module = parse(re.sub(r'"target-(cpu|features)"="[^"]*"', "", text))
        module.triple = TRIPLE
        module.data_layout = layout
        return module

    with (
        mock.patch.multiple(llvm, parse_assembly=parse_for_macos, get_process_triple=lambda: TRIPLE),
        mock.patch.multiple(compilation, _TRIPLE=TRIPLE, _CPU="generic"),
    ):
        code = compilation.object_code(kernels)
        page = mmap.mmap(-1, mmap.PAGESIZE)
        nearby = ctypes.addressof(ctypes.c_char.from_buffer(page))
        for name in undefined_symbols(code):
            llvm.add_symbol(name, nearby + SYSTEM_LIBRARIES_OFFSET)
        address_of = library._link_in_memory(code)
        return sum(bool(address_of(name)) for name in kernels)


if __name__ == "__main__":
    compiled = compiled_kernels(sys.argv[1])
    loaded = load_for_macos(compiled)
    assert loaded == len(compiled)
    print(loaded)
