"""Moving cluster time forward, for tests of what sleeps or waits. It cannot be undone, so a node refuses unless it was started
with `allow_skip_time`."""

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
    """The route's handler, unless `allowed` has replaced it."""
    raise ForbiddenError("time is skipped only in tests: start the node with --allow-skip-time", code="skip_not_allowed")


def allowed(routes: Sequence[Route]) -> list[Route]:
    """The routes of a node that skips time."""
    return [replace(route, handler=_skip_time) if route.handler is refuse else route for route in routes]


def _skip_time(call: Call) -> None:
    """Answers once the time has moved; the leader then ends what has become due."""
    body = call.decode(_skip)

    def applied(outcome: Outcome) -> None:
        call.object({"skipped_ms": body.skip_ms, "revision": outcome.revision}, outcome.revision)

    call.propose(cmd.SkipTime(body.skip_ms), applied)
