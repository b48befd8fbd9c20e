"""Checks the token of a request with a large body before the body has arrived.

Clients without a valid token must not be able to fill a node's memory, so their large bodies are discarded as they arrive and
they get the usual 401. A token that this node does not know may have been created a moment ago through another node. Such a
request's body is kept until this node has caught up with the leader and can check the token again. The total size of these bodies
is limited.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from taskquorum.errors import BusyError, ProblemError, UnauthorizedError
from taskquorum_server._http import Request
from taskquorum_server.node.node import Node

if TYPE_CHECKING:
    from taskquorum_server.auth.authenticator import Authenticator

UNVERIFIED_BYTES_MAX: Final = 64 << 20
"""Maximum total size of the request bodies whose tokens are still being looked up. Further such requests get a 429."""
SMALL_LENGTH_DIGITS: Final = 4
"""If Content-Length has at most this many digits (under 10,000 bytes), the body is read before the token is checked."""


class LargeBodies:
    """Decides which large request bodies a node accepts. Use it only from the event loop's thread."""

    def __init__(self, node: Node, refuse: Callable[[Request, ProblemError], None]) -> None:
        self._node = node
        self._refuse = refuse
        self._unverified_bytes = 0

    def admit(self, request: Request, authenticator: Authenticator, body_bytes_max: int) -> None:
        """Rejects a request with a potentially large body if its token is invalid.

        An unknown token is checked again once this node has caught up with the leader.
        """
        headers = request.headers
        length = headers.get("content-length", "0")
        is_chunked = "transfer-encoding" in headers
        if len(length) <= SMALL_LENGTH_DIGITS and not is_chunked:
            return
        try:
            if authenticator.find(headers, final=False) is not None:
                return
        except UnauthorizedError as problem:
            self._refuse(request, problem)
            return
        size = body_bytes_max if is_chunked else min(int(length.lstrip("0")[:20] or 0), body_bytes_max)
        if self._unverified_bytes + size > UNVERIFIED_BYTES_MAX:
            self._refuse(request, BusyError("this node is verifying too many new tokens; retry in a second", retry_after_s=1))
            return
        self._unverified_bytes += size

        def look_again() -> None:
            authenticator.find(headers, final=True)
            self._unverified_bytes -= size

        def failed(problem: ProblemError) -> None:
            self._unverified_bytes -= size
            self._refuse(request, problem)

        self._node.await_read_index(look_again, failed)
