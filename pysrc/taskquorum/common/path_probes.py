"""Decides how to detect a proxy that would send a request to an object with another name. This module does no I/O.

A proxy that decodes and normalizes paths turns `/sessions/.%2Falice` into `/sessions/alice`. Before a client deletes anything or
reads a session under such a name, it therefore sends a probe: a GET with the same escapes, to a route that accepts only POST.
A node responds with 405 if the path has arrived intact, and otherwise finds no route. The probe needs no permission and no
quorum. `typescript/src/probes.ts` follows the same rules.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote

from taskquorum.errors import ProblemError, ServerUnreachableError

TRUSTED_S: Final = 60.0
"""How long a successful probe covers further reads. A deletion always sends its own probe."""
_DELIMITERS: Final = ("%2F", "%5C", "%3F", "%23", "%25")
"""The escapes of the slash, the backslash, `?`, `#` and `%`, which change the meaning of a path once they are decoded."""
_DOT_SEGMENTS: Final = frozenset({"%2E", "%2E%2E"})
_NORMALIZED_SEGMENTS: Final = frozenset({"", ".", ".."})


class PathRewrittenError(ServerUnreachableError):
    """Raised instead of sending a request that a proxy could direct to another object."""

    retryable = False


def probe_for(method: str, path: str) -> str | None:
    """Returns the path of the probe that must precede a request, or None if the request needs none."""
    is_guarded = method == "DELETE" or path.startswith("/sessions/")
    if not is_guarded:
        return None
    if not _DOT_SEGMENTS.isdisjoint(path.split("/")):
        return "/tasks/%2E/cancel"
    # A decoded `%25FF` becomes `%FF`, which a node rejects because it is not UTF-8.
    sample = "".join(f"{escape}FF" for escape in _DELIMITERS if escape in path)
    return f"/tasks/probe{sample}/cancel" if sample else None


def is_intact(response: ProblemError) -> bool:
    """Returns whether the response to a probe proves that its path has arrived unchanged."""
    return response.status == 405 and response.is_from_node


def may_be_rewritten(path: str, response: ProblemError) -> bool:
    """Returns whether the response to a probe forbids sending the request for `path`."""
    if response.is_from_node:
        return response.code in ("no_such_call", "malformed")
    # The proxy has blocked the probe or replaced the node's response, so refuse only a path that normalization would shorten.
    segments = unquote(path).split("/")[1:]
    return not _NORMALIZED_SEGMENTS.isdisjoint(segments)
