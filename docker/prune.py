"""Deletes the files that the image never uses from the virtual environment that runs this script.

The Dockerfile's first stage runs it after everything is installed.
"""

import shutil
import sysconfig
from collections.abc import Iterator
from pathlib import Path

PACKAGES = Path(sysconfig.get_path("purelib"))
BUILD_FILES = frozenset({".a", ".c", ".cpp", ".h", ".hpp", ".pxd", ".pxi", ".pyi", ".pyx"})
"""Only compilers and type checkers read files with these suffixes."""
AWS_SERVICES = frozenset({"s3", "signin", "sso", "sso-oidc", "sts"})
"""S3, and the services from which botocore gets credentials."""


def unused() -> Iterator[Path]:
    yield from (file for file in PACKAGES.rglob("*") if file.suffix in BUILD_FILES and file.is_file())
    yield from (path for path in PACKAGES.glob("boto*/data/*") if path.is_dir() and path.name not in AWS_SERVICES)
    # No kernel uses numba's thread pools, and these two are linked to libraries that the base image may lack.
    yield from (*PACKAGES.glob("numba/np/ufunc/tbbpool*"), *PACKAGES.glob("numba/np/ufunc/omppool*"))


def main() -> None:
    for path in list(unused()):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)


if __name__ == "__main__":
    main()
