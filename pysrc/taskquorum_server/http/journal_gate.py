"""Rejects requests that need state machine version 7 while some nodes still run an older release.

The check happens before the command is proposed. Otherwise the node would reject the whole batch that contains the command, with
a status that makes clients retry. When the SDK gets this error, it falls back to requests that older releases support.
"""

from __future__ import annotations

from collections.abc import Callable

from taskquorum.errors import ConflictError
from taskquorum_server.http.call import Call


def when_supported(call: Call, needs_journal: bool, then: Callable[[], None]) -> None:
    """Calls `then`, unless the request needs state machine version 7 (`needs_journal`) and the cluster is not upgraded yet.

    In that case it responds with 409.
    """
    node = call.node
    if not needs_journal or node.has_journal():
        then()
        return

    def on_current() -> None:
        if not node.has_journal():
            detail = (
                "this request needs state machine version 7, but some nodes run an older release. Upgrade all nodes, then retry"
            )
            raise ConflictError(detail, code="journal_unsupported")
        then()

    # Catch up with the leader before rejecting, because the upgrade may have happened already. A wrong rejection would make the
    # SDK fall back to the old step format for a task that already uses the new one.
    node.await_read_index(on_current, call.fail)
