"""Finds the revision at which a synchronous watch starts, so that it includes changes made before its first iteration."""

from __future__ import annotations

import time
from typing import Final

import aiohttp

from taskquorum.client.base import page
from taskquorum.client.transport import Link
from taskquorum.errors import TaskquorumError

TIMEOUT_S: Final = 3.0
"""The longest time for which `Client.watch` blocks."""
SERVER_TIMEOUT_S_MIN: Final = 1.0
EXTRA_TRIES: Final = 2
"""Tries beyond one for each address, because a pooled connection may be stale, or a load balancer may choose a dead node."""
UNUSED_PREFIX: Final = "taskquorum-watch-start"
"""Keeps the response small. Only its revision is used."""


async def next_revision(link: Link, tenant: str | None) -> int | None:
    """Returns the revision of the next change, or None if no node reports it in time.

    A local list of keys needs the same rights as a watch. Like a watch, it works without a leader.
    """
    params = {"prefix": UNUSED_PREFIX, "limit": "1", "consistency": "local"}
    if tenant is not None:
        params["tenant"] = tenant
    deadline = time.monotonic() + TIMEOUT_S
    server_timeout_s = max(SERVER_TIMEOUT_S_MIN, TIMEOUT_S / len(link.servers))
    for _ in range(len(link.servers) + EXTRA_TRIES):
        left_s = deadline - time.monotonic()
        if left_s <= 0:
            break
        server = link.server
        try:
            answer = await link.once("GET", "/state", params=params, timeout_s=min(server_timeout_s, left_s))
        except TaskquorumError, aiohttp.ClientError, OSError:
            link.next_server(server)
        else:
            return page(answer).revision + 1
    return None
