"""Lets an administrator turn off the cluster's demand for access control, so that its nodes can be restarted without tokens."""

from __future__ import annotations

from typing import Final

import msgspec

from taskquorum.errors import ConflictError
from taskquorum_server.features.cluster.schema import AccessControlBody
from taskquorum_server.http.call import Call
from taskquorum_server.http.leader_proxy import cluster_status
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.settings.cluster_demands import Demands

_body: Final = msgspec.json.Decoder(AccessControlBody)
_OFF: Final = "Nodes can now start and join without access control. Each node requires tokens until you restart it without them."
_ON: Final = "The cluster requires access control as soon as every member has it."
_REMEMBERED_S: Final = 1.0
"""The time after which every running node has stored the new demands in its directory, so that it can be restarted."""


def switch(call: Call) -> None:
    """Turning it on only withdraws the switch, because the leader knows when the demands can be met."""
    is_required = call.decode(_body).required

    def propose() -> None:
        _, text, _ = call.state.document("access", "", "")
        stored = msgspec.json.decode(text or b"{}", type=Demands)
        demands = msgspec.structs.replace(stored, is_turned_off=False) if is_required else Demands(is_turned_off=True)
        shown = {"done": True, "detail": _ON if is_required else _OFF}
        if not is_required:
            _check_all_present(call)

        def applied(outcome: Outcome) -> None:
            call.lifetime.loop.call_later(_REMEMBERED_S, call.object, shown, outcome.revision)

        call.propose(cmd.PutDocument("access", demands), applied)

    call.read(propose)


def _check_all_present(call: Call) -> None:
    """A member that misses the switch would go on refusing the others."""
    nodes = cluster_status(call.node)["nodes"]
    if absent := [node["node_id"] for node in nodes if node["status"] in ("lagging", "suspect", "down")]:
        raise ConflictError(
            f"{', '.join(absent)} would miss the change, and could then not rejoin. Start or remove those nodes first",
            code="members_absent",
        )
