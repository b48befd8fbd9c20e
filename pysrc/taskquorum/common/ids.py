"""UUIDs: as text, as bytes, and new ones."""

from __future__ import annotations

import os
import random
import re
import time

_UUID = re.compile(r"[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{12}")


def is_uuid(text: str) -> bool:
    """Whether `text` has the 36-character form of a UUID of any version."""
    return _UUID.fullmatch(text) is not None


def uuid_bytes(text: str) -> bytes:
    """The 16 bytes of a UUID in text form. Raises ValueError when it is none."""
    if not is_uuid(text):
        raise ValueError("not a UUID")
    return bytes.fromhex(text.replace("-", ""))


def uuid_text(raw: bytes) -> str:
    """The text form of 16 bytes. Raises ValueError for another length."""
    if len(raw) != 16:
        raise ValueError("a UUID has 16 bytes")
    text = raw.hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


class _Sequence:
    """UUIDs of version 7 (RFC 9562 §5.7) that grow within the process: 48 bits of milliseconds, 12 bits
    of a counter that restarts each millisecond, 62 random bits.

    Threads may share it: at worst two ids have the same time and count, and differ in their random bits."""

    def __init__(self) -> None:
        self._random = random.Random(os.urandom(32))
        self._last = 0, 0
        """Millisecond and count of the newest id."""

    def next(self) -> str:
        now_ms = time.time_ns() // 1_000_000
        last_ms, count = self._last
        if now_ms > last_ms:
            last_ms, count = now_ms, self._random.getrandbits(9)
        elif count < 0xFFF:
            count += 1
        else:  # More than 3,500 in one millisecond: borrow from the next one.
            last_ms, count = last_ms + 1, 0
        self._last = last_ms, count
        low = 0x8000_0000_0000_0000 | self._random.getrandbits(62)
        text = f"{last_ms:012x}7{count:03x}{low:016x}"
        return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"

    def reseed(self) -> None:
        """A child process must not make its parent's ids."""
        self._random.seed(os.urandom(32))


_SEQUENCE = _Sequence()
if hasattr(os, "register_at_fork"):  # Windows does not fork.
    os.register_at_fork(after_in_child=_SEQUENCE.reseed)


def uuid7() -> str:
    """A new UUIDv7 as text; those of one process sort by when they were made."""
    return _SEQUENCE.next()


new_task_id = uuid7
"""The same, for ids of tasks."""
