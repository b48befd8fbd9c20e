"""Generates UUIDs, and converts them between strings and bytes."""

from __future__ import annotations

import os
import random
import re
import time

_UUID = re.compile(r"[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{12}")
_VARIANT = dict(zip("0123456789abcdef", "89ab" * 4, strict=True))
"""Maps a random hexadecimal digit to one that starts with the two variant bits of a UUID."""


def is_uuid(text: str) -> bool:
    """Returns whether `text` is a UUID of any version in its 36-character form."""
    return _UUID.fullmatch(text) is not None


def uuid_bytes(text: str) -> bytes:
    """Returns the 16 bytes of a UUID. Raises ValueError if the string is not a UUID."""
    if not is_uuid(text):
        raise ValueError(f"expected a UUID such as 0198c0de-0000-7000-8000-000000000000, got {text!r:.60}")
    return bytes.fromhex(text.replace("-", ""))


def uuid_text(raw: bytes) -> str:
    """Formats 16 bytes as a UUID. Raises ValueError for any other length."""
    if len(raw) != 16:
        raise ValueError(f"a UUID must be 16 bytes long, got {len(raw)}")
    text = raw.hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


class _Sequence:
    """Generates increasing version 7 UUIDs (RFC 9562 §5.7).

    Each has 48 bits of milliseconds, a 12-bit counter that restarts every millisecond, and 62 random bits. No lock is needed: at
    worst, two threads get the same time and counter, and their ids still differ in the random bits.
    """

    def __init__(self) -> None:
        self._random = random.Random(os.urandom(32))
        self._last = 0, 0, ""
        """The timestamp in milliseconds and the counter of the latest id, and the text of that timestamp."""

    def take(self, amount: int) -> list[str]:
        """Returns the next `amount` ids. The clock and the random generator are each read once for all of them."""
        now_ms = time.time_ns() // 1_000_000
        last_ms, count, stamp = self._last
        if now_ms > last_ms:
            last_ms = now_ms
            count = self._random.getrandbits(9)
            stamp = _stamp(now_ms)
        digits = self._random.randbytes(8 * amount).hex()
        ids = []
        for at in range(0, 16 * amount, 16):
            count += 1
            if count > 0xFFF:  # The counter is exhausted (over 3,500 ids in one millisecond), so the next millisecond is used.
                last_ms, count, stamp = last_ms + 1, 0, _stamp(last_ms + 1)
            ids.append(
                f"{stamp}-{hex(0x7000 + count)[2:]}-{_VARIANT[digits[at]]}{digits[at + 1 : at + 4]}-{digits[at + 4 : at + 16]}"
            )
        self._last = last_ms, count, stamp
        return ids

    def reseed(self) -> None:
        """Reseeds the generator after a fork, so that the child does not generate the same ids as its parent."""
        self._random.seed(os.urandom(32))


def _stamp(time_ms: int) -> str:
    return f"{time_ms >> 16:08x}-{time_ms & 0xFFFF:04x}"


_SEQUENCE = _Sequence()
if hasattr(os, "register_at_fork"):  # Windows does not fork.
    os.register_at_fork(after_in_child=_SEQUENCE.reseed)


def uuid7() -> str:
    """Returns a new UUIDv7 as a string. Ids from the same process sort in the order of their creation."""
    return _SEQUENCE.take(1)[0]


def uuid7s(amount: int) -> list[str]:
    """Returns `amount` new ids in order, in less time than as many calls of `uuid7`."""
    return _SEQUENCE.take(amount)


new_task_id = uuid7
"""Returns a new task id."""
