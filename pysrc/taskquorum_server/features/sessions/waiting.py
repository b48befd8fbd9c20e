"""Waits until a session has changed or is gone."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from taskquorum_server.features.tasks.wait import Timeout
from taskquorum_server.http.caller import Caller, until


class _Session(msgspec.Struct):
    revision: int
    deleting: bool


def revision_of(caller: Caller, tenant: str, name: str) -> int | None:
    """Returns None if the session does not exist."""
    _, text = caller.state.session(tenant, name, False)
    return None if text is None else msgspec.json.decode(text, type=_Session).revision


def is_deleting(caller: Caller, tenant: str, name: str) -> bool:
    _, text = caller.state.session(tenant, name, False)
    return text is not None and msgspec.json.decode(text, type=_Session).deleting


async def wait_for_change(caller: Caller, tenant: str, name: str, after: int, wait_ms: int) -> None:
    """Returns when the session's revision differs from `after`, or after `wait_ms`. A missing session has the revision 0."""
    known = revision_of(caller, tenant, name)
    if (known or 0) != after or wait_ms <= 0:
        return
    cleanup: list[Callable[[], None]] = []

    def start(then: Callable[[], None]) -> None:
        def check() -> None:
            if revision_of(caller, tenant, name) != known:
                then()

        caller.on_gone = caller.abandon
        cleanup.append(caller.node.watch_session(tenant, name, check))
        cleanup.append(Timeout(caller, wait_ms, then).cancel)
        check()  # The session may have changed before the watch began.

    try:
        await until(start)
    finally:
        caller.on_gone = None
        for stop in cleanup:
            stop()
