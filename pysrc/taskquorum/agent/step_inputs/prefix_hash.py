"""Hashes texts that grow at their end, such as conversations, without hashing their beginning again."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

BLOCK_BYTES: Final = 16 << 10
KEPT_BYTES_MAX: Final = 8 << 20
"""Maximum size of the remembered beginning of one text."""
TEXTS_MAX: Final = 4


class PrefixHash:
    """Remembers the blocks of recent texts, each with the hash's state after it. Thread-safe, because it replaces its lists."""

    def __init__(self, new: Callable[[bytes], Any]) -> None:
        self._new = new
        self._texts: list[list[tuple[bytes, Any]]] = []

    def clear(self) -> None:
        self._texts = []

    def hexdigest(self, text: bytes) -> str:
        """Returns the same as `new(text).hexdigest()`."""
        if len(text) < 2 * BLOCK_BYTES:
            return str(self._new(text).hexdigest())
        known = next((one for one in self._texts if text.startswith(one[0][0])), [])
        done = 0
        for block, _ in known:
            if not text.startswith(block, done):
                break
            done += BLOCK_BYTES
        blocks = known[: done // BLOCK_BYTES]
        state = blocks[-1][1].copy() if blocks else self._new(b"")
        # Only the first block of a new text is kept, because most large inputs are passed once.
        while done + BLOCK_BYTES <= min(len(text), KEPT_BYTES_MAX if known else BLOCK_BYTES):
            state.update(block := text[done : done + BLOCK_BYTES])
            blocks.append((block, state.copy()))
            done += BLOCK_BYTES
        self._texts = [blocks, *(one for one in self._texts if one is not known)][:TEXTS_MAX]
        state.update(memoryview(text)[done:])
        return str(state.hexdigest())
