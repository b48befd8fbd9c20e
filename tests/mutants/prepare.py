"""Creates `tests/mutants/.raft`, a copy of the locked `raft` crate with the bugs in `patches/` applied.

The copy comes from the archive whose checksum is in the lock file, and every patch must apply exactly. It is recreated only when
the lock file or a patch changes, which avoids needless rebuilds. This workspace's lock file is derived from the product's, so
that both use the same versions. The product itself is always built with the published crate.
"""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.support.archives import unpack

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
COPY = HERE / ".raft"


def locked() -> tuple[str, str]:
    """Returns the version and checksum of `raft` from the product's lock file."""
    packages = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    found = [p for p in packages if p["name"] == "raft"]
    if len(found) != 1:
        raise SystemExit(f"mutants: Cargo.lock must contain exactly one `raft` crate, found {len(found)}")
    return found[0]["version"], found[0]["checksum"]


def archive(version: str) -> Path:
    """Returns the path of the crate's archive in cargo's cache. Cargo downloads it if necessary."""
    command = ["cargo", "metadata", "--locked", "--format-version", "1"]
    metadata = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True, timeout=120)
    packages = json.loads(metadata.stdout)["packages"]
    manifest = next(Path(p["manifest_path"]) for p in packages if p["name"] == "raft" and p["version"] == version)
    # The manifest is registry/src/<index>/raft-x.y.z/Cargo.toml, and the archive is registry/cache/<index>/raft-x.y.z.crate.
    source = manifest.parent
    return source.parents[2] / "cache" / source.parent.name / f"{source.name}.crate"


def prepare() -> Path:
    version, checksum = locked()
    crate = archive(version)
    found = hashlib.sha256(crate.read_bytes()).hexdigest()
    if found != checksum:
        raise SystemExit(
            f"mutants: {crate} has the checksum {found}, but Cargo.lock expects {checksum}. Delete the file and try again."
        )
    patches = sorted((HERE / "patches").glob("*.patch"))
    stamp = hashlib.sha256((ROOT / "Cargo.lock").read_bytes())
    for patch in patches:
        stamp.update(patch.read_bytes())
    stamp_file = COPY / ".stamp"
    if stamp_file.exists() and stamp_file.read_text() == stamp.hexdigest():
        return COPY
    shutil.rmtree(COPY, ignore_errors=True)
    unpack(crate, HERE)
    (HERE / f"raft-{version}").rename(COPY)
    # The copy does not need the crate's own lock file or its original manifest.
    for unused in ("Cargo.lock", "Cargo.toml.orig"):
        (COPY / unused).unlink(missing_ok=True)
    for patch in patches:
        apply = ["patch", "--strip=1", "--fuzz=0", "--no-backup-if-mismatch", "--silent", "--input", str(patch)]
        if subprocess.run(apply, cwd=COPY, check=False, timeout=120).returncode != 0:
            raise SystemExit(f"mutants: {patch.name} does not apply to raft {version}. Update the patch for that version.")
    # Cargo removes the packages that this workspace does not need from the copied lock file.
    shutil.copyfile(ROOT / "Cargo.lock", HERE / "Cargo.lock")
    stamp_file.write_text(stamp.hexdigest())
    return COPY


if __name__ == "__main__":
    print(f"mutants: {prepare().relative_to(ROOT)} is ready", file=sys.stderr)
