"""Lets an administrator turn off the cluster's demand for access control, so that its nodes can be restarted without tokens."""

from __future__ import annotations

from typing import Final

import msgspec

from taskquorum_server.features.cluster.schema import AccessControlBody
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.settings.cluster_demands import Demands

_body: Final = msgspec.json.Decoder(AccessControlBody)
_OFF: Final = "Nodes can now start and join without access control. Each node requires tokens until you restart it without them."
_ON: Final = "The cluster requires access control as soon as every member has it."


def switch(call: Call) -> None:
    """Turning it on only withdraws the switch, because the leader knows when the demands can be met."""
    is_required = call.decode(_body).required

    def propose() -> None:
        _, text, _ = call.state.document("access", "", "")
        stored = msgspec.json.decode(text or b"{}", type=Demands)
        demands = msgspec.structs.replace(stored, is_turned_off=False) if is_required else Demands(is_turned_off=True)
        shown = {"done": True, "detail": _ON if is_required else _OFF}
        call.propose(cmd.PutDocument("access", demands), lambda outcome: call.object(shown, outcome.revision))

    call.read(propose)
