"""Notices that a data directory has been copied or moved, even if its node runs at the same addresses as before.

A copy shares the bucket with its original, so it must delete nothing from it (invariants.md: copy-never-disturbs).
"""

from __future__ import annotations

import logging
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from taskquorum_server.process.fsync import fsync_path

LOG = logging.getLogger("taskquorum.blobs")

_FILE: Final = "home.json"
_MACHINE_ID: Final = Path("/etc/machine-id")


class Home:
    """Compares a data directory's machine and inode with those that are recorded in it."""

    def __init__(self, data_dir: Path) -> None:
        self.has_moved = False
        self._path = data_dir / _FILE

    def check(self) -> None:
        """Sets `has_moved`. A directory without a record gets one."""
        try:
            if not self._path.exists():
                self.confirm()
            self.has_moved = self._path.read_bytes() != self._place()
        except OSError as error:
            LOG.warning("cannot use %s: %s", self._path, error)
            self.has_moved = True
        if self.has_moved:
            LOG.warning(
                "the data directory has been copied or moved, or the machine has a new name, so this node deletes nothing from "
                "the bucket. Run `taskquorum cluster confirm-move` unless this is a copy of a cluster that still exists"
            )

    def confirm(self) -> None:
        """Records the directory's current place. Raises OSError."""
        draft = self._path.with_suffix(".new")
        draft.write_bytes(self._place())
        fsync_path(draft)
        draft.replace(self._path)
        fsync_path(self._path.parent)
        self.has_moved = False

    def _place(self) -> bytes:
        """Describes the directory's place. The device number is left out, because it can change with every boot."""
        machine_id = ""
        with suppress(OSError):
            machine_id = _MACHINE_ID.read_text().strip()
        return msgspec.json.encode(
            {"host": socket.gethostname(), "machine": machine_id, "inode": self._path.parent.stat().st_ino}
        )
