"""Unpacks trusted archives on every supported Python."""

import tarfile
from pathlib import Path


def unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # Filters exist from Python 3.11.4 on.
        tar.extractall(folder)
