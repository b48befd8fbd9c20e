"""Tracks the checkpoint that a run has resumed from, and the last one that it has saved.

A replay uses their digests to match steps with their records.
"""

from __future__ import annotations

from typing import Any

from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.step_inputs.fingerprint import Inputs
from taskquorum.common.json_values import decode


class Checkpoints:
    """The checkpoints of one run of a task function."""

    saved: bytes | None = None
    """The JSON of the last checkpoint that this run has saved, or None if it has saved none."""
    resumed_from: str | None = None
    """The digest of the checkpoint saved by an earlier attempt. Set when the function first reads that checkpoint."""
    has_read = False
    ledger: Ledger | None = None
    """The replay engine's record of this run's calls, or None while the run has no replay engine."""
    _digest: str | None = None

    def read(self, assigned: Any) -> Any:
        """Returns the current checkpoint. `assigned` is the one that came with the assignment."""
        if self.saved is not None:
            return decode(self.saved)
        self.has_read = True
        if assigned is not None and self.resumed_from is None:
            self.resumed_from = self._digest = self._digest_of(assigned)
        return assigned

    def note_saved(self, checkpoint: bytes) -> None:
        self.saved = checkpoint
        self._digest = None

    def digest(self) -> str | None:
        """Returns the digest of the current checkpoint, or None if the function has neither read nor saved one."""
        if self._digest is None and self.saved is not None:
            self._digest = self._digest_of(decode(self.saved))
        return self._digest

    def is_resuming_from(self, checkpoint: bytes) -> bool:
        """Returns whether the function has resumed from this checkpoint, and has reached none of the records that follow it."""
        ledger = self.ledger
        if ledger is None or self.resumed_from is None or self.saved is not None:
            return False
        if self._digest_of(decode(checkpoint)) != self.resumed_from:
            return False
        following = [one for one in ledger.history.entries.values() if "saved" in one.notes or "in_loop" in one.notes]
        return bool(following) and all(one.id in ledger.matcher.unclaimed for one in following)

    def _digest_of(self, checkpoint: Any) -> str:
        """Returns the stable digest of a checkpoint, unless an earlier release has recorded steps under its fingerprint."""
        inputs = Inputs(checkpoint)
        fingerprint = inputs.fingerprint
        stable = inputs.stable
        is_recorded = self.ledger is not None and self.ledger.matcher.has_checkpoint(fingerprint)
        return fingerprint if stable is None or is_recorded else stable.digest
