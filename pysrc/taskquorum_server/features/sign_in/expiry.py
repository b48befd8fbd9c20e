"""Deletes the tokens of past sign-ins while this node is the leader, because a cluster holds a limited number of tokens."""

from __future__ import annotations

from asyncio import AbstractEventLoop, Future
from collections import Counter
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Final

import msgspec

from taskquorum_server._native import PAGE_ITEMS_MAX
from taskquorum_server.http import lists
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node

EXPIRY_CHECK_S: Final = 30.0
TOKENS_PER_PERSON_MAX: Final = 50
"""Maximum number of sign-in tokens for one person. Each browser tab gets its own, and the cluster's total is limited."""
DELETED_MAX: Final = 1_000
"""Maximum number of tokens that one check deletes."""


class StoredToken(msgspec.Struct):
    id: str
    person: str | None = None
    expires_at: datetime | None = None


_decode: Final = msgspec.json.Decoder(list[StoredToken]).decode


def outdated(tokens: Iterable[StoredToken], now: datetime) -> list[str]:
    """Returns the ids of the expired sign-in tokens, and of each person's oldest ones beyond `TOKENS_PER_PERSON_MAX`."""
    sign_ins = [(token.expires_at, token.id, token.person) for token in tokens if token.person and token.expires_at]
    counts = Counter[str]()
    found = []
    for expires_at, name, person in sorted(sign_ins, reverse=True):
        counts[person] += 1
        if expires_at <= now or counts[person] > TOKENS_PER_PERSON_MAX:
            found.append(name)
    return found


class SignInExpiry:
    """Periodically deletes the sign-in tokens that have expired or exceed a person's maximum number.

    It searches for them on another thread. If a deletion fails, the next periodic check tries again.
    """

    def __init__(self, node: Node, loop: AbstractEventLoop) -> None:
        self._node = node
        self._loop = loop

    def check(self) -> None:
        if self._node.is_leader:
            self._loop.run_in_executor(None, self._scan).add_done_callback(self._delete)

    def _scan(self) -> list[str]:
        tokens: list[StoredToken] = []
        cursor = None
        while True:
            page = lists.page_reader(self._node.native.documents, {"kind": "token"}, PAGE_ITEMS_MAX, cursor, False)()
            tokens += _decode(page.items)
            if (cursor := page.cursor) is None:
                return outdated(tokens, datetime.now(UTC))[-DELETED_MAX:]

    def _delete(self, scan: Future[list[str]]) -> None:
        if not scan.cancelled() and (names := scan.result()):
            commands = [cmd.DeleteDocument("token", name=name) for name in names]
            self._node.propose(commands, lambda outcomes: None, lambda problem: None)
