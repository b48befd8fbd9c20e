"""Builds a wheel: sources, libclang, RocksDB and kernels into the cache, then maturin."""

import os
import shutil
import sys
import sysconfig
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from build_backend import kernels, rocksdb, sources, toolchain
from build_backend.progress import Progress

MATURIN_ENVIRONMENT = {
    "MATURIN_NO_MISSING_BUILD_BACKEND_WARNING": "1",
    # The wheel is stripped. With a profile of their own, the crates of the copy are also apart from those of a checkout's tests
    # in the one target directory, while both share the dependencies.
    "CARGO_PROFILE_RELEASE_DEBUG": "false",
    "CARGO_TERM_COLOR": "never",
    # The descriptors of make's job server are not passed on.
    "MAKEFLAGS": "",
    "MFLAGS": "",
}
_COPY = toolchain.CACHE / "source"
_CRATES_A_LINE = 20


@dataclass(frozen=True)
class Options:
    kernels: bool = False
    """Without them a node compiles them in the background when it first needs them."""
    failpoints: bool = False
    server_only: bool = False
    """For a package index: without the files of taskquorum-client, on which it depends."""
    manylinux: str | None = None
    """The tag on Linux: maturin refuses a wheel that needs newer libraries. None: the oldest that fits."""


def build(out: Path, options: Options, progress: Progress) -> Path:
    """The wheel, in `out`. Raises SystemExit with the cause."""
    toolchain.check()
    files = sources.read(toolchain.ROOT)
    with toolchain.cache_lock(progress), tempfile.TemporaryDirectory() as scratch:
        if options.server_only:
            files["pyproject.toml"] = _server_project(files)
        sources.synchronize(files, _COPY)
        with ThreadPoolExecutor(1) as beside:
            compiling = beside.submit(kernels.install, _COPY, progress) if options.kernels else None
            prepare(progress)
            if compiling is not None:
                compiling.result()
        _maturin(Path(scratch), options, progress)
        (built,) = Path(scratch).glob("*.whl")
        out.mkdir(parents=True, exist_ok=True)
        shutil.move(built, out / built.name)
    progress.say(f"built {built.name}; core-minutes: {progress.core_minutes()}")
    return out / built.name


def cargo_environment() -> dict[str, str]:
    """The same for every call of cargo, because a change compiles RocksDB's bindings and all that uses them again."""
    return {
        "CARGO_TARGET_DIR": os.path.abspath(os.environ.get("CARGO_TARGET_DIR") or toolchain.CACHE / "target"),
        "LIBCLANG_PATH": str(toolchain.LIBCLANG),
        # The package of libclang has no stddef.h.
        "BINDGEN_EXTRA_CLANG_ARGS": f"-isystem{toolchain.output('CC', '-print-file-name=include')}",
        # The interpreter itself, not the link of a virtual environment.
        "PYO3_PYTHON": os.path.realpath(getattr(sys, "_base_executable", sys.executable)),
        **rocksdb.environment(),
    }


def prepare(progress: Progress) -> None:
    """Provides what `cargo_environment` names. The caller holds the cache's lock."""
    toolchain.install_libclang()
    rocksdb.install(progress)


def _server_project(files: dict[str, bytes]) -> bytes:
    import tomli_w

    version = tomllib.loads(files["Cargo.toml"].decode())["workspace"]["package"]["version"]
    document = tomllib.loads(files["pyproject.toml"].decode())
    document["project"]["dependencies"].append(f"taskquorum-client=={version}")
    del document["project"]["scripts"], document["project"]["entry-points"]
    document["tool"]["maturin"]["python-packages"].remove("taskquorum")
    return tomli_w.dumps(document).encode()


def _maturin(out: Path, options: Options, progress: Progress) -> None:
    environment = cargo_environment() | MATURIN_ENVIRONMENT
    # maturin and cython are in the PATH of pip's build environment, else beside this interpreter.
    environment["PATH"] = os.pathsep.join([os.environ.get("PATH", os.defpath), sysconfig.get_path("scripts")])
    command = ["maturin", "build", "--release", "--locked", "--interpreter", environment["PYO3_PYTHON"], "--out", str(out)]
    if options.failpoints:
        command += ["--features", "extension-module,failpoints"]
    if options.manylinux and sys.platform == "linux":
        command += ["--compatibility", options.manylinux]
    crates = 0

    def on_line(line: str) -> None:
        nonlocal crates
        if line.lstrip().startswith("Compiling "):
            crates += 1
            if crates % _CRATES_A_LINE == 1 or str(_COPY) in line:
                progress.say(f"Rust: compiling crate {crates}, {line.split()[1]}")

    progress.run("Rust and Cython", command, _COPY, environment, on_line)
