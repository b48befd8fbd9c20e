"""Builds the source distribution and the editable wheel."""

import base64
import hashlib
import io
import os
import tarfile
import time
import zipfile
from pathlib import Path

from tools.build_backend import sources
from tools.build_backend.toolchain import ROOT


def sdist(dist_info: Path, out: Path) -> Path:
    """Builds a source distribution from the files that a build uses.

    maturin's own sdist cannot be used, because it rewrites the workspace so that Cargo.lock no longer matches.
    """
    files = sources.read(ROOT) | {"PKG-INFO": (dist_info / "METADATA").read_bytes()}
    path = out / f"{dist_info.stem}.tar.gz"
    with tarfile.open(path, "w:gz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(f"{dist_info.stem}/{name}")
            member.size, member.mtime = len(content), int(os.environ.get("SOURCE_DATE_EPOCH", time.time()))
            archive.addfile(member, io.BytesIO(content))
    return path


def editable(whole: Path, packages: Path, out: Path) -> Path:
    """Unpacks a wheel's compiled files into `packages`, and returns an editable wheel that points to that directory."""
    files = {"taskquorum.pth": os.fsencode(packages) + b"\n"}
    with zipfile.ZipFile(whole) as archive:
        record = next(name for name in archive.namelist() if name.endswith(".dist-info/RECORD"))
        for name in archive.namelist():
            if name.endswith(".so") or "__pycache__" in name:
                (packages / name).unlink(missing_ok=True)  # Do not overwrite a library that a running node has mapped.
                archive.extract(name, packages)
            elif ".dist-info/" in name and name != record:
                files[name] = archive.read(name)
    rows = []
    with zipfile.ZipFile(out / whole.name, "w") as archive:
        for name, content in files.items():
            archive.writestr(name, content)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
            rows.append(f"{name},sha256={digest},{len(content)}\n")
        archive.writestr(record, "".join(rows) + f"{record},,\n")
    return out / whole.name
