"""Builds a wheel. It prepares the sources, libclang, RocksDB and the kernels in the cache, and then runs maturin."""

import os
import shutil
import sys
import sysconfig
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from tools.build_backend import kernels, rocksdb, sources, toolchain
from tools.build_backend.progress import Progress

MATURIN_ENVIRONMENT = {
    "MATURIN_NO_MISSING_BUILD_BACKEND_WARNING": "1",
    # The wheel is stripped, so it needs no debug information. This setting also keeps the copy's crates separate from those of a
    # checkout's tests in the shared target directory, while both still share their dependencies.
    "CARGO_PROFILE_RELEASE_DEBUG": "false",
    "CARGO_TERM_COLOR": "never",
    # Clear make's flags, because the file descriptors of its job server are not passed to subprocesses.
    "MAKEFLAGS": "",
    "MFLAGS": "",
}
_COPY = toolchain.CACHE / "source"
_CRATES_A_LINE = 20


@dataclass(frozen=True)
class Options:
    kernels: bool = False
    """Whether to include precompiled kernels. Without them, a node compiles them in the background when it first needs them."""
    failpoints: bool = False
    unoptimised: bool = False
    """Whether to leave our own crates unoptimised, for a wheel that only tests use. Even light optimisation takes minutes."""
    whole_program: bool = False
    """Whether to optimise across all crates (LTO with one codegen unit). Only releases use it, because the build takes longer."""
    server_only: bool = False
    """Whether to leave out the files of taskquorum-client and depend on that package instead, for publishing to an index."""
    manylinux: str | None = None
    """The manylinux tag. maturin fails if the wheel needs newer libraries. With None, the wheel is only for this machine."""


def build(out: Path, options: Options, progress: Progress) -> Path:
    """Builds the wheel in `out` and returns its path. Raises SystemExit with a message if the build fails."""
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
    """Returns the environment for every cargo call. It must be stable, because a change recompiles RocksDB's bindings."""
    return {
        "CARGO_TARGET_DIR": os.path.abspath(os.environ.get("CARGO_TARGET_DIR") or toolchain.CACHE / "target"),
        "LIBCLANG_PATH": str(toolchain.LIBCLANG),
        # The libclang package has no stddef.h, so use the C compiler's headers.
        "BINDGEN_EXTRA_CLANG_ARGS": f"-isystem{toolchain.output('CC', '-print-file-name=include')}",
        # Use the real interpreter, because a virtual environment's symlink differs between checkouts.
        "PYO3_PYTHON": os.path.realpath(getattr(sys, "_base_executable", sys.executable)),
        **rocksdb.environment(),
    }


def prepare(progress: Progress) -> None:
    """Installs libclang and RocksDB at the paths in `cargo_environment`. The caller must hold the cache lock."""
    toolchain.install_libclang()
    rocksdb.install(progress)


def without_optimisation(root: Path) -> list[str]:
    """Returns cargo's options for compiling the workspace's own crates quickly. Dependencies keep their settings."""
    members = tomllib.loads((root / "Cargo.toml").read_text())["workspace"]["members"]
    # The Rust tests also use opt-level 0, but on another copy of the sources. With equal settings, cargo could reuse their
    # compiled crates here, so `codegen-units` is set to a different value.
    settings = ("opt-level=0", "codegen-units=64")
    return [f"--config=profile.release.package.{Path(member).name}.{setting}" for member in members for setting in settings]


def platform_options(manylinux: str | None = None) -> list[str]:
    """Returns maturin's options for the wheel's platform tag.

    maturin would infer a manylinux tag from the C++ library. With a compiler that is newer than the system, pip on the same
    machine would reject that tag.
    """
    return ["--compatibility", manylinux or "linux"] if sys.platform == "linux" else []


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
    # Under pip, maturin and cython are already on the PATH. Otherwise they are next to this interpreter.
    environment["PATH"] = os.pathsep.join([os.environ.get("PATH", os.defpath), sysconfig.get_path("scripts")])
    command = ["maturin", "build", "--release", "--locked", "--interpreter", environment["PYO3_PYTHON"], "--out", str(out)]
    if options.failpoints:
        command += ["--features", "extension-module,failpoints"]
    if options.unoptimised:
        command += without_optimisation(_COPY)
    if options.whole_program:
        command += ['--config=profile.release.lto="fat"', "--config=profile.release.codegen-units=1"]
    command += platform_options(options.manylinux)
    crates = 0

    def on_line(line: str) -> None:
        nonlocal crates
        if line.lstrip().startswith("Compiling "):
            crates += 1
            if crates % _CRATES_A_LINE == 1 or str(_COPY) in line:
                progress.say(f"Rust: compiling crate {crates}, {line.split()[1]}")

    progress.run("Rust and Cython", command, _COPY, environment, on_line)
