"""Runs individual steps of the build backend for the Makefile: `python -m tools.build_backend COMMAND`."""

import argparse
import subprocess
import tempfile
from pathlib import Path

from tools.build_backend import archives, build_sdist, kernels, sources, toolchain, wheel
from tools.build_backend.progress import Progress


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.build_backend", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("env", help="print cargo's environment as NAME=VALUE")
    commands.add_parser("check", help="report any build tools that are missing")
    commands.add_parser("prepare", help="install libclang and RocksDB at the paths that `env` prints")
    commands.add_parser("kernels", help="install the compiled kernels next to their sources")
    commands.add_parser("copy-target", help="copy cargo's target directory").add_argument("out", type=Path)
    commands.add_parser("editable", help="build a wheel that imports the checkout's sources").add_argument("out", type=Path)
    commands.add_parser("sdist", help="build the source archive").add_argument("out", type=Path)
    in_copy = commands.add_parser("in-copy", help="run a command in a cached copy of the sources, where cargo finds its results")
    in_copy.add_argument("name", help="name of the copy; commands with different names can run at the same time")
    in_copy.add_argument("words", nargs=argparse.REMAINDER, metavar="COMMAND")
    build = commands.add_parser("wheel", help="build a wheel for this interpreter")
    build.add_argument("out", type=Path)
    build.add_argument("--kernels", action="store_true", help="include the precompiled placement kernels")
    build.add_argument("--failpoints", action="store_true")
    build.add_argument("--unoptimised", action="store_true", help="do not optimise our own crates, for a test build")
    build.add_argument("--whole-program", action="store_true", help="optimise across all crates, for a release")
    build.add_argument("--server-only", action="store_true", help="build only the server, with a dependency on taskquorum-client")
    build.add_argument("--manylinux", metavar="TAG")
    given, progress = parser.parse_args(), Progress()
    match given.command:
        case "env":
            print("\n".join(f"{name}={value}" for name, value in wheel.cargo_environment().items()))
        case "check":
            toolchain.check()
        case "prepare":
            with toolchain.cache_lock(progress):
                wheel.prepare(progress)
        case "kernels":
            with toolchain.cache_lock(progress):
                kernels.install(toolchain.ROOT, progress)
        case "copy-target":
            progress.say(f"copying the build cache to {given.out}")
            toolchain.copy_target(Path(wheel.cargo_environment()["CARGO_TARGET_DIR"]), given.out)
        case "in-copy":
            with toolchain.cache_lock(progress, given.name):
                sources.synchronize(
                    sources.read(toolchain.ROOT, with_tests=True), copy := toolchain.CACHE / f"source-{given.name}"
                )
                raise SystemExit(subprocess.run(given.words, cwd=copy, check=False).returncode)
        case "editable":
            given.out.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory() as scratch:
                whole = wheel.build(Path(scratch), wheel.Options(kernels=True), progress)
                archives.editable(whole, toolchain.ROOT / "pysrc", given.out)
        case "sdist":
            given.out.mkdir(parents=True, exist_ok=True)
            progress.say(f"built {build_sdist(str(given.out))}")
        case "wheel":
            options = wheel.Options(
                given.kernels, given.failpoints, given.unoptimised, given.whole_program, given.server_only, given.manylinux
            )
            wheel.build(given.out, options, progress)


main()
