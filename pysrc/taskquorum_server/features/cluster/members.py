"""Members of the cluster: add, replace and remove a node.

Each call answers when the change is applied on this node (200), or at its deadline with the progress (202): the cluster then
completes it in the background, and `/cluster/nodes` and `/cluster/status` show it. Repeating a call is safe.
"""

from __future__ import annotations

from typing import Final

import msgspec

from taskquorum.errors import InvalidError
from taskquorum_server.features.cluster.schema import MEMBER_WAIT_MS, MemberAdd
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_add: Final = msgspec.json.Decoder(MemberAdd)


def add(call: Call) -> None:
    """Adds a node under a role, changes a member's role or address, or replaces a lost node by one with an empty directory."""
    body = call.decode(_add)
    address = body.address or ""
    if body.replace is None:
        command: cmd.Command = cmd.AddMember(body.node_id, address, body.role)
    elif body.replace == body.node_id:
        command = cmd.ReplaceMember(body.node_id, address)
    else:
        raise InvalidError("a node is replaced by an empty directory of the same name", field="/replace")
    _change(call, command, body.node_id, body.wait_ms)


def remove(call: Call) -> None:
    """Removes a node, after a leadership transfer if it leads."""
    node_id = call.name("id")
    _change(call, cmd.RemoveMember(node_id), node_id, call.query.get("wait_ms", MEMBER_WAIT_MS))


def _change(call: Call, command: cmd.Command, node_id: str, wait_ms: int) -> None:
    def applied(outcome: Outcome) -> None:
        def ended(done: bool, detail: str) -> None:
            shown = {"node_id": node_id, "done": done, "progress": detail, "revision": outcome.revision}
            call.object(shown, outcome.revision, 200 if done else 202)

        call.services.node.await_member(node_id, wait_ms, ended, call.fail)

    call.propose(command, applied)
