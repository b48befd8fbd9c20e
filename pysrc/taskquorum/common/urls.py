"""Parses server addresses and builds request paths.

HTTP clients and proxies normalize `a/../b` to `b`, and `a//b` to `a/b`. Slashes and dot segments in a name are therefore
percent-encoded where necessary, so that a request can never reach an object with a different name.

This module must not import an HTTP client, because the agent's heartbeat code loads it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from typing import cast
from urllib.parse import SplitResult, quote, urlencode, urlsplit

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import InvalidError

DEFAULT_SERVER = "http://127.0.0.1:8080"
"""The address of the first node of `taskquorum dev`."""
SERVER_VARIABLE = "TASKQUORUM_SERVER"

_DOTS = {".": "%2E", "..": "%2E%2E"}
_USERINFO = re.compile(r"^([^/@]*://)?[^/]*@")
_TIDIED = frozenset({"", ".", ".."})
"""Path segments that an HTTP client or proxy may remove."""


def default_servers() -> str:
    """Returns the addresses to use when none were passed: those in TASKQUORUM_SERVER, or else the local default."""
    return os.environ.get(SERVER_VARIABLE, "").strip() or DEFAULT_SERVER


def no_server_hint(servers: Sequence[str]) -> str:
    """Returns advice for a user who has not been able to connect to any of these servers."""
    if all(urlsplit(server).hostname in ("127.0.0.1", "localhost", "::1") for server in servers):
        return (
            f"Start a local cluster with `taskquorum dev`, or set {SERVER_VARIABLE} to the addresses of all your nodes, "
            "separated by commas"
        )
    return "Check the address and that the cluster is running, or start a local one with `taskquorum dev`"


def parse_servers(servers: str | list[str] | tuple[str, ...]) -> list[str]:
    """Normalizes a list of URLs, or a comma-separated string, to `scheme://host:port` with an optional path prefix.

    Raises:
        ValueError: There is no URL, or one is invalid.
    """
    if isinstance(cast(object, servers), int):
        raise TypeError(f'the server address must be a URL, got the number {servers}. Write "http://127.0.0.1:{servers}".')
    parts = servers.split(",") if isinstance(servers, str) else list(servers)
    try:
        urls = [_server(part.strip()) for part in parts if part.strip()]
    except ValueError as error:
        if servers == default_servers():
            raise ValueError(f"{error} (the address is set in {SERVER_VARIABLE})") from None
        raise
    if not urls:
        raise ValueError(f"the server address is empty. Pass a URL such as {DEFAULT_SERVER}")
    return urls


def without_userinfo(url: str) -> str:
    """Returns the URL without its user and password, so that it can be shown."""
    return _USERINFO.sub(r"\1", url)


def _server(url: str) -> str:
    given = without_userinfo(url)
    if "://" not in given:
        raise ValueError(f"{given!r} is not a URL: write http://{given}, or https:// if the servers use TLS")
    try:
        parts = urlsplit(url)
        host = parts.netloc.rpartition("@")[2]
        if host.count(":") > 1 and "[" not in host:
            raise ValueError("put an IPv6 address in brackets, as in http://[::1]:8080")
        port = parts.port
    except ValueError as error:
        raise ValueError(f"{given!r} is not a URL of the form http://HOST:PORT: {error}") from error
    if parts.scheme not in ("http", "https"):
        raise ValueError(f"the server address must start with http:// or https://, got {given!r}")
    if parts.query or parts.fragment:
        raise ValueError(f"the server address {given!r} has a query or a fragment. Remove everything from the ? or # on")
    if not parts.hostname or any(letter.isspace() for letter in parts.netloc):
        raise ValueError(f"the server address {given!r} has no valid host name. Write it as http://HOST:PORT")
    path = quote(parts.path, safe="/%~:@!$&'()*+,;=").rstrip("/")
    # People often include `/api/v1` when they copy an address, so that suffix is removed.
    return f"{parts.scheme}://{_authority(parts, port)}{path.removesuffix(API_BASE)}"


def _authority(parts: SplitResult, port: int | None) -> str:
    if parts.netloc.isascii():
        return parts.netloc
    user, at, _ = parts.netloc.rpartition("@")
    host = str(parts.hostname).encode("idna").decode()
    return f"{user}{at}{host}" + ("" if port is None else f":{port}")


def segment(name: str) -> str:
    """Encodes a name as one path segment. Raises InvalidError if the name is empty or contains a lone surrogate."""
    if not isinstance(cast(object, name), str | bytes):
        advice = "Pass its .id" if hasattr(name, "id") else "Pass a string"
        raise (TypeError if name else InvalidError)(f"expected an id or a name, got {type(name).__name__}. {advice}.")
    if not name:
        raise InvalidError("the id or name must not be empty")
    return _DOTS.get(name) or _quoted(name, "")


def state_path(key: str) -> str:
    """Returns the request path of a key. Slashes are encoded only in keys that could be normalized, such as `a//b`."""
    if not key:
        raise InvalidError("the key must not be empty", field="key")
    tidied = not _TIDIED.isdisjoint(key.split("/"))
    return f"/state/{segment(key) if tidied else _quoted(key, '/')}"


def _quoted(name: str, safe: str) -> str:
    try:
        return quote(name, safe=safe)
    except UnicodeEncodeError as error:
        raise InvalidError(f"{name!r} contains a lone surrogate at character {error.start}. Use valid Unicode text") from error


def url_of(server: str, path: str, params: Mapping[str, str] | None = None) -> str:
    """Returns the full URL of a request. `path` must already be encoded, and `params` are encoded here."""
    query = f"?{urlencode(params)}" if params else ""
    return f"{server}{API_BASE}{path}{query}"
