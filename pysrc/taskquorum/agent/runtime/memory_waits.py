"""Recognises the refusal with which a node tells a parent to wait, because it has no memory for the children."""

from __future__ import annotations

from taskquorum.common.protocol import MEMORY_FULL
from taskquorum.errors import StorageFullError


def resume_time_us(error: BaseException) -> int | None:
    """Returns the cluster time until which the task should be suspended, or None for any other error."""
    if not isinstance(error, StorageFullError) or error.code != MEMORY_FULL:
        return None
    resume_us: int | None = error.extra.get("resume_at_cluster_us")
    return resume_us
