"""Finds the tokens that can read the Raft log only because an earlier release has created them."""

from __future__ import annotations

import math
import time
from typing import Final

import msgspec

from taskquorum_server._native import StateReader
from taskquorum_server.auth.access import Token

PAGE_TOKENS: Final = 1_000


class _Listed(Token, kw_only=True):
    id: str


_decode: Final = msgspec.json.Decoder(list[_Listed]).decode


class BroadTokens:
    """Reads one page of the tokens at a time, so that many tokens make no check slow."""

    def __init__(self, state: StateReader) -> None:
        self.ids: list[str] = []
        self._state = state
        self._cursor: str | None = None
        self._found: list[str] = []

    def read_next_page(self) -> None:
        query = {"kind": "token", "tenant": "", "limit": PAGE_TOKENS, "cursor": self._cursor}
        _, items, self._cursor, _ = self._state.documents(msgspec.json.encode(query))
        for token in _decode(items):
            expires = math.inf if token.expires_at is None else token.expires_at.timestamp()
            if token.inherits_log_scope and expires > time.time():
                self._found.append(token.id)
        if self._cursor is None:
            self.ids, self._found = self._found, []
