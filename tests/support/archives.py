"""Packs data directories, and unpacks trusted archives on every supported Python."""

import tarfile
from pathlib import Path


def pack(archive: Path, folder: Path, *names: str) -> None:
    """Writes the named files and data directories of a folder to a new archive."""
    with tarfile.open(archive, "x:gz", compresslevel=9) as tar:
        for name in names:
            for path in sorted([folder / name, *(folder / name).rglob("*")]):
                # Leave out RocksDB's text log, which is not needed and contains this machine's paths and times.
                if path.is_file() and not path.name.startswith("LOG") and path.name != "LOCK":
                    info = tarfile.TarInfo(str(path.relative_to(folder)))
                    info.size = path.stat().st_size
                    with path.open("rb") as file:
                        tar.addfile(info, file)


def unpack(archive: Path, folder: Path) -> None:
    with tarfile.open(archive) as tar:
        tar.extractall(folder)
