"""URLs: those of servers as people write them, and the paths below them.

What always holds: a name in a path reaches what has that name, or nothing. HTTP clients and proxies take `a/../b` for `b` and
`a//b` for `a/b`, so a slash, and a segment of dots alone, are percent-encoded wherever they could be taken for more than text.
Nothing here imports an HTTP client: agents load it for their heartbeats.
"""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import SplitResult, quote, urlencode, urlsplit

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import InvalidError

_DOTS = {".": "%2E", "..": "%2E%2E"}
_TIDIED = frozenset({"", ".", ".."})
"""Segments that do not survive on every way."""


def parse_servers(servers: str | list[str] | tuple[str, ...]) -> list[str]:
    """`URL[,URL…]` or a list of URLs, as `http://host:port` with a path where the API lies below one. Raises ValueError that
    names what is no URL."""
    parts = servers.split(",") if isinstance(servers, str) else list(servers)
    urls = [_server(part.strip()) for part in parts if part.strip()]
    if not urls:
        raise ValueError("no server given")
    return urls


def _server(given: str) -> str:
    if "://" not in given:
        raise ValueError(f"{given!r} is no URL: write http://{given}, or https:// where the servers have certificates")
    try:
        parts = urlsplit(given)
        host = parts.netloc.rpartition("@")[2]
        if host.count(":") > 1 and "[" not in host:
            raise ValueError("an IPv6 address stands in brackets, as in http://[::1]:8080")
        port = parts.port
    except ValueError as error:
        raise ValueError(f"{given!r} is no URL: {error}") from error
    if parts.scheme not in ("http", "https"):
        raise ValueError(f"{given!r} is no http(s) URL")
    if parts.query or parts.fragment:
        raise ValueError(f"{given!r} must end behind its path")
    if not parts.hostname or any(letter.isspace() for letter in parts.netloc):
        raise ValueError(f"{given!r} names no host")
    path = quote(parts.path, safe="/%~:@!$&'()*+,;=").rstrip("/")
    # People copy it from the documentation together with the API's own path.
    return f"{parts.scheme}://{_authority(parts, port)}{path.removesuffix(API_BASE)}"


def _authority(parts: SplitResult, port: int | None) -> str:
    if parts.netloc.isascii():
        return parts.netloc
    user, at, _ = parts.netloc.rpartition("@")
    host = str(parts.hostname).encode("idna").decode()
    return f"{user}{at}{host}" + ("" if port is None else f":{port}")


def segment(name: str) -> str:
    """A name as one segment of a path. Raises InvalidError for an empty one, which would be another path, and for half of a
    surrogate pair."""
    if not name:
        raise InvalidError("a name has at least one character")
    return _DOTS.get(name) or _quoted(name, "")


def state_path(key: str) -> str:
    """The path of a key. Its slashes stand as they are, but for keys such as `a//b` and `a/../b`."""
    if not key:
        raise InvalidError("a key has at least one character", field="key")
    tidied = not _TIDIED.isdisjoint(key.split("/"))
    return f"/state/{segment(key) if tidied else _quoted(key, '/')}"


def _quoted(name: str, safe: str) -> str:
    try:
        return quote(name, safe=safe)
    except UnicodeEncodeError as error:
        raise InvalidError(f"{name!r} is no text: it holds half of a surrogate pair at character {error.start}") from error


def url_of(server: str, path: str, params: Mapping[str, str] | None = None) -> str:
    """The URL of a call: `path` is encoded already, `params` are not."""
    query = f"?{urlencode(params)}" if params else ""
    return f"{server}{API_BASE}{path}{query}"
