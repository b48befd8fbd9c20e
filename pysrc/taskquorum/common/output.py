"""The newest bytes of an attempt's output, as its agent and the leader keep them (docs/output.md).

What always holds: an offset counts bytes of UTF-8 from the beginning of the attempt's output, dropped ones included, and no cut
falls inside a character.
"""

from __future__ import annotations

from typing import Final

OUTPUT_BYTES_MAX: Final = 1 << 20
"""Kept of one attempt by its agent, and of one task by the leader; older bytes are dropped."""
WRITE_BYTES_MAX: Final = 256 << 10
"""Of one attempt in one request."""
WRITES_MAX: Final = 500
"""Attempts in one request."""


class Tail:
    """The bytes from offset `start` to `end`."""

    __slots__ = ("_kept", "start")

    def __init__(self, start: int = 0) -> None:
        self.start = start
        self._kept = bytearray()

    def __len__(self) -> int:
        return len(self._kept)

    @property
    def end(self) -> int:
        return self.start + len(self._kept)

    def write(self, offset: int, text: bytes) -> None:
        """Passes over what it has already. Text that begins beyond `end` replaces all that is kept."""
        if offset > self.end:
            self.start, self._kept = offset, bytearray(text)
        else:
            self._kept += text[self.end - offset :]

    def trim(self, bytes_max: int) -> None:
        """Drops the oldest bytes."""
        if len(self._kept) > bytes_max:
            cut = self._boundary(len(self._kept) - bytes_max, 1)
            del self._kept[:cut]
            self.start += cut

    def read(self, offset: int, bytes_max: int) -> tuple[int, bytes]:
        """The first bytes that are kept from `offset` on, and where they begin. `bytes_max` is at least 4."""
        first = self._boundary(max(0, offset - self.start), 1)
        last = self._boundary(first + bytes_max, -1)
        return self.start + first, bytes(self._kept[first:last])

    def _boundary(self, index: int, direction: int) -> int:
        """The nearest index in that direction at which a character begins."""
        for _ in range(3):
            if index >= len(self._kept) or self._kept[index] & 0xC0 != 0x80:
                break
            index += direction
        return index
