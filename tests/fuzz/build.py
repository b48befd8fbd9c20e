"""Builds the fuzz targets in the cache, and returns the command that starts each of them."""

import hashlib
import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

from tests.fuzz import targets
from tests.support.skip import Skip
from tools.build_backend import toolchain

CACHE = toolchain.CACHE / "fuzz"
ATHERIS = "atheris==3.0.0"
"""Atheris is installed in the fuzz cache instead of .venv, because CI does not need it."""
_TOOLS = CACHE / ATHERIS.replace("==", "-")
_COVERAGE = ("level=4", "inline-8bit-counters", "pc-table", "trace-compares")


def build(names: Sequence[str]) -> None:
    """Builds what these targets need. Raises Skip if a tool is missing."""
    if sys.platform != "linux":
        raise Skip("fuzzing needs Linux")
    if set(names) & set(targets.PYTHON) and not _TOOLS.exists():
        subprocess.run(
            [sys.executable, "-m", "pip", "install", "--quiet", "--target", _TOOLS, ATHERIS], check=True, timeout=3_600
        )
    if set(names) & set(targets.CYTHON) and not _http_module().exists():
        _compile_http()
    if set(names) & set(targets.RUST):
        # These are the flags of cargo-fuzz without its sanitizer, which safe Rust does not need.
        flags = ["-Cpasses=sancov-module", *(f"-Cllvm-args=-sanitizer-coverage-{option}" for option in _COVERAGE)]
        environment = {**os.environ, "RUSTFLAGS": " ".join(flags), "CARGO_TARGET_DIR": str(CACHE / "target")}
        # With --target, the flags do not apply to build scripts.
        arguments = ["cargo", "build", "--quiet", "--release", "--locked", "--target", _host()]
        subprocess.run(arguments, cwd=toolchain.ROOT / "tests" / "fuzz", env=environment, check=True, timeout=3_600)


def command(name: str) -> tuple[list[str], dict[str, str]]:
    """Returns the command of a built target, to which libFuzzer's options are added, and its environment variables."""
    if name in targets.RUST:
        return [str(CACHE / "target" / _host() / "release" / name)], {}
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(toolchain.ROOT), str(_TOOLS)]))
    environment = {"PYTHONPATH": path, "PYTHONHASHSEED": "0"}
    if name in targets.CYTHON:
        environment |= {
            "FUZZ_HTTP_MODULE": str(_http_module()),
            "LD_PRELOAD": str(_TOOLS / "asan_with_fuzzer.so"),
            "ASAN_OPTIONS": "detect_leaks=0",  # CPython does not free everything when it exits.
            "PYTHONMALLOC": "malloc",  # The sanitizer cannot see the ends of objects in Python's own allocator.
        }
    return [sys.executable, "-m", "tests.fuzz.worker", name], environment


def _host() -> str:
    return subprocess.run(
        ["rustc", "--print", "host-tuple"], capture_output=True, text=True, check=True, timeout=3_600
    ).stdout.strip()


def _http_module() -> Path:
    sources = b"".join(file.read_bytes() for file in sorted((toolchain.ROOT / "cython_ext").iterdir()))
    return CACHE / f"http-{hashlib.sha256(sources).hexdigest()[:12]}" / f"_http{sysconfig.get_config_var('EXT_SUFFIX')}"


def _compile_http() -> None:
    clang = shutil.which("clang") or next(iter(sorted(Path("/usr/bin").glob("clang-[0-9]*"))), None)
    if clang is None:
        raise Skip("fuzzing the Cython module needs clang: apt-get install clang")
    module = _http_module()
    module.parent.mkdir(parents=True, exist_ok=True)
    source = module.with_name("_http.c")
    subprocess.run(
        [sys.executable, "-m", "cython", "-3", toolchain.ROOT / "cython_ext/_http.pyx", "-o", source], check=True, timeout=3_600
    )
    flags = ["-O1", "-shared", "-fPIC", "-fno-strict-aliasing", "-fwrapv", "-w", "-fsanitize=address,fuzzer-no-link"]
    # The sanitizer's runtime comes from atheris when the module is loaded.
    subprocess.run(
        [clang, *flags, f"-I{sysconfig.get_path('include')}", "-c", source, "-o", source.with_suffix(".o")],
        check=True,
        timeout=3_600,
    )
    subprocess.run([clang, "-shared", source.with_suffix(".o"), "-o", module], check=True, timeout=3_600)
