"""The backend's steps for the Makefile: `python -m build_backend COMMAND`."""

import argparse
from pathlib import Path

from build_backend import kernels, toolchain, wheel
from build_backend.progress import Progress


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m build_backend", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("env", help="print cargo's environment as NAME=VALUE")
    commands.add_parser("check", help="name the tools that are missing")
    commands.add_parser("prepare", help="put libclang and RocksDB where that environment says")
    commands.add_parser("kernels", help="put the compiled kernels beside their sources")
    build = commands.add_parser("wheel", help="build a wheel for this interpreter")
    build.add_argument("out", type=Path)
    build.add_argument("--kernels", action="store_true", help="with the placement kernels in machine code")
    build.add_argument("--failpoints", action="store_true")
    build.add_argument("--server-only", action="store_true", help="the server alone, which depends on taskquorum-client")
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
        case "wheel":
            wheel.build(given.out, wheel.Options(given.kernels, given.failpoints, given.server_only, given.manylinux), progress)


main()
