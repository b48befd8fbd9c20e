"""Reads what a cluster remembers about the backups from which it was restored (`codec::document::Restore` in Rust)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from taskquorum.errors import UnavailableError

COMMAND: Final = "`taskquorum cluster confirm-restore`"
ON_HOLD: Final = f"the cluster was restored from a backup, and is on hold until an administrator runs {COMMAND}"


class Restore(msgspec.Struct):
    """The defaults describe a cluster that was never restored."""

    is_held: bool = False
    backup_wall_us: int = 0
    first_revision: int = 0
    doubted_below_revision: int = 0
    doubted_until_wall_us: int = 0
    epoch_floor: int = 0
    earlier_cluster_ids: list[str] = []
    gaps: list[tuple[int, int]] = []

    @property
    def released_us(self) -> int:
        """The wall time at which the latest restore was confirmed, or 0."""
        return self.gaps[-1][1] if self.gaps else 0


_decode: Final = msgspec.json.Decoder(Restore).decode


def read(document: Callable[[str, str, str], tuple[int, bytes | None, int]]) -> Restore:
    """`document` is `StateReader.document`."""
    return _decode(document("restore", "", "")[1] or b"{}")


def unconfirmed(advice: str = "Until then, it only serves reads") -> UnavailableError:
    return UnavailableError(f"{ON_HOLD}. {advice}", code="restore_unconfirmed", retry_after_s=1)
