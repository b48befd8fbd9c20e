"""A node that has fenced itself serves none of its state; status and diagnostics are still answered.

The node decides (rust/node/src/integrity/mod.rs); here requests are refused, and waiting ones ended.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskquorum_server.http.routing import Route
from taskquorum_server.node.node import refusal

if TYPE_CHECKING:
    from taskquorum_server.services import Services


def check(services: Services, route: Route) -> None:
    """Raises UnavailableError 503 `fenced` for whatever would be answered from the state."""
    if services.state.is_fenced and not route.process_only:
        raise refusal(services.state)


def sweep(services: Services) -> None:
    """Ends the polls and streams that wait at a node that has fenced itself meanwhile: to be called now and then."""
    if not services.state.is_fenced:
        return
    services.polls.end_all()
    for stream in list(services.streams):
        stream.end()
