"""Moves cluster time forward, for testing tasks that sleep or wait.

This cannot be undone, so a node rejects the request unless it was started with `allow_skip_time`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from taskquorum.errors import ForbiddenError
from taskquorum_server.features.cluster.schema import SkipTimeBody
from taskquorum_server.http.call import Call
from taskquorum_server.http.routing import Route
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_skip: Final = msgspec.json.Decoder(SkipTimeBody)


def refuse(call: Call) -> None:
    """Rejects the request. This is the route's handler unless `allowed` has replaced it."""
    raise ForbiddenError(
        "skipping time is disabled on this node. For tests, start the node with --allow-skip-time", code="skip_not_allowed"
    )


def allowed(routes: Sequence[Route]) -> list[Route]:
    """Returns the routes with time skipping enabled."""
    return [replace(route, handler=_skip_time) if route.handler is refuse else route for route in routes]


def _skip_time(call: Call) -> None:
    """Responds once the time has advanced. The leader then fires the timers that have become due."""
    body = call.decode(_skip)

    def applied(outcome: Outcome) -> None:
        call.object({"skipped_ms": body.skip_ms, "revision": outcome.revision}, outcome.revision)

    call.propose(cmd.SkipTime(body.skip_ms), applied)
