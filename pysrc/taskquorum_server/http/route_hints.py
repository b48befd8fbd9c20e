"""Builds the errors for a request with a wrong path, method or content type, including a suggestion for the fix.

These errors are built before the caller is authenticated, so the work for one request is bounded by the constants below.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from functools import lru_cache
from typing import Final

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import ProblemError
from taskquorum_server.http.routing import Route, Router

PATH_LENGTH_MAX: Final = 200
"""A longer path is truncated in messages and gets no suggestion."""
SEGMENTS_MAX: Final = 6
"""A path with more segments after the base path gets no suggestion."""
DISTANCE_MAX: Final = 2.5
"""A route is only suggested for a mistyped path if their edit distance is at most this. Each inserted or deleted path segment
counts as 1.
"""
_SIMILARITY_MIN: Final = 0.75
_PREFIX: Final = re.compile(r"^/*(api(/+|$))?(v\d+(/+|$))?")
_CURL_FORMS: Final = ("application/x-www-form-urlencoded", "multipart/form-data")
"""The content types that curl sends for `-d` and `-F`."""


def no_such_endpoint(router: Router, method: str, path: str) -> ProblemError:
    """Returns the 404 for a path that matches no route."""
    hint = _path_hint(router, method, path) or f"The API is under {API_BASE}, and GET /docs lists its endpoints"
    return ProblemError(f"no such endpoint: {method} {path[:PATH_LENGTH_MAX]}. {hint}", status=404, code="no_such_call")


def wrong_method(router: Router, method: str, path: str, routes: Mapping[str, Route]) -> ProblemError:
    """Returns the 405 for a path that has `routes` only for other methods."""
    # With a trailing slash, the path matches a different route whose last parameter is empty. Suggest the route that was probably
    # meant.
    hint = _path_hint(router, method, path) if path.endswith("/") or method == "DELETE" else ""
    choices = " or ".join(f"{name} ({_action(routes[name])})" for name in sorted(routes))
    return ProblemError(
        f"{method} is not allowed for {path[:PATH_LENGTH_MAX]}. {hint or f'Use {choices}'}",
        status=405,
        code="method_not_allowed",
        headers=f"Allow: {', '.join(sorted(routes))}\r\n".encode(),
    )


def wrong_content_type(route: Route, content_type: str, body: bytes) -> ProblemError:
    """Returns the 415 for a body whose Content-Type the route does not accept."""
    wanted = "application/octet-stream" if route.body is bytes else "application/json"
    accepted = wanted + (" or application/x-ndjson" if route.ndjson else "")
    header = f"-H 'Content-Type: {wanted}'"
    if route.body is bytes:
        hint = f"With curl, use --data-binary and add {header}"
    elif content_type.lower().startswith(_CURL_FORMS) and not body[:100].lstrip().startswith((b"{", b"[")):
        hint = f'Send the body as JSON instead of a form. With curl, use {header} -d \'{{"name": "value"}}\''
    elif content_type.lower().startswith(wanted) and "charset" in content_type.lower():
        hint = "Encode the body as UTF-8, and remove the charset"
    else:
        hint = f"With curl, add {header}"
    shown = repr(content_type[:100]) if content_type else "no such header"
    return ProblemError(
        f"Content-Type must be {accepted}, got {shown}. {hint}", status=415, code="unsupported_media_type", field="Content-Type"
    )


def _action(route: Route) -> str:
    """Returns a route's summary in a form that fits into a sentence."""
    summary = route.summary.partition(" (")[0]
    return summary[:1].lower() + summary[1:]


def _path_hint(router: Router, method: str, path: str) -> str:
    """Returns a sentence that suggests the most similar route, or "" if no other route is close enough."""
    route = _nearest(router, "GET" if method == "HEAD" else method, path) if len(path) <= PATH_LENGTH_MAX else None
    if route is None or (route.method != method and _has_route(router, path, route)):
        return ""
    suggestion = f"Did you mean {route.method} {route.path.replace(':path', '')} ({_action(route)})?"
    if path.endswith("/") and _has_route(router, path.rstrip("/"), route):
        return f"Remove the trailing slash. {suggestion}"
    if route.path.startswith(API_BASE) and not path.startswith(API_BASE + "/"):
        return f"API paths start with {API_BASE}. {suggestion}"
    return suggestion


def _has_route(router: Router, path: str, route: Route) -> bool:
    match = router.match(path)
    return match is not None and match[0].get(route.method) is route


def _nearest(router: Router, method: str, path: str) -> Route | None:
    """Returns the closest route under the same first segment. Of equally close routes, the first in the table wins."""
    segments = _segments(path.lower())
    if not 0 < len(segments) <= SEGMENTS_MAX:
        return None
    templates, words = _index(router)
    segments = [one if one in words else next(iter(get_close_matches(one, words, 1, _SIMILARITY_MIN)), one) for one in segments]
    if method == "DELETE" and segments[0] == "tasks" and segments[-1] not in words:
        # A guessed URL must not lead to a deletion.
        method = "POST"
        segments = [*segments, "cancel"]
    distances = {
        route: _distance(segments, template, words) + (0.75 if route.method != method else 0)
        for route, template in templates.get(segments[0], ())
    }
    best = min(distances, key=distances.__getitem__, default=None)
    return best if best is not None and distances[best] <= DISTANCE_MAX else None


def _segments(path: str) -> list[str]:
    """Splits a path into its non-empty segments, without any leading `/api` and version."""
    return [segment for segment in _PREFIX.sub("", path).split("/") if segment]


@lru_cache(4)
def _index(router: Router) -> tuple[dict[str, list[tuple[Route, list[str]]]], frozenset[str]]:
    """Returns the routes and their segments, grouped by first segment, and the set of all literal segments."""
    templates: dict[str, list[tuple[Route, list[str]]]] = {}
    words: set[str] = set()
    for route in router.routes:
        template = _segments(route.path)
        templates.setdefault(template[0], []).append((route, template))
        words.update(part for part in template if not part.startswith("{"))
    return templates, frozenset(words)


def _distance(segments: Sequence[str], template: Sequence[str], words: frozenset[str]) -> float:
    """Counts the segments to insert or delete to match a route's template, plus 0.5 if their last segments differ."""

    def matches(segment: str, part: str) -> bool:
        return segment == part or part.endswith(":path}") or (part.startswith("{") and segment not in words)

    row = list(range(len(template) + 1))
    for count, segment in enumerate(segments, 1):
        above, row = row, [count]
        for at, part in enumerate(template):
            row.append(above[at] if matches(segment, part) else 1 + min(row[at], above[at + 1]))
    return row[-1] + (0 if matches(segments[-1], template[-1]) else 0.5)
