"""Decides which web pages may call a node, and writes the CORS headers for the origins that the operator has listed.

A node without tokens relies on loopback or a trusted network, but every page in the user's browser can reach both. A page
reveals itself by its `Origin` header. A page whose own name resolves to the node's address (DNS rebinding) is same-origin, and
reveals itself by its `Host`.

Without tokens, both headers are checked. With tokens, nothing is refused here, because a foreign page has no token. The MCP
endpoint checks `Origin` in either case.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from taskquorum.errors import ConfigError, ForbiddenError

if TYPE_CHECKING:
    from taskquorum_server._http import Request

PREFLIGHT_CACHE_S: Final = 600
_HOST: Final = r"(?P<host>\[[0-9a-f:.]+\]|[a-z0-9._-]+)(?::(?P<port>[0-9]{1,5}))?"
_AUTHORITY: Final = re.compile(_HOST)
_ORIGIN: Final = re.compile(rf"(?P<scheme>[a-z][a-z0-9+.-]*)://{_HOST}")
_DEFAULT_PORTS: Final = {"http": "80", "https": "443"}
_CROSS_ORIGIN: Final = ("cross-site", "same-site")
"""Values of `Sec-Fetch-Site`. Browsers send the header to HTTPS and loopback addresses, and a page cannot change it."""
_SETTING: Final = "the node's setting allowed_hosts (--allowed-hosts, TASKQUORUM_ALLOWED_HOSTS)"
_VARY: Final = b"Vary: Origin\r\n"
_CORS: Final = (
    b"Access-Control-Allow-Origin: %b\r\nVary: Origin\r\nAccess-Control-Expose-Headers: Taskquorum-Revision, ETag, Location, "
    b"Retry-After, Allow, WWW-Authenticate, Accept-Ranges, Content-Range, Content-Disposition\r\n"
)
_PREFLIGHT: Final = (
    b"Access-Control-Allow-Methods: GET, HEAD, POST, PUT, PATCH, DELETE\r\nAccess-Control-Allow-Headers: %b\r\n"
    b"Access-Control-Allow-Private-Network: true\r\nAccess-Control-Max-Age: %d\r\nVary: Access-Control-Request-Headers\r\n"
)


class Browsers:
    """Checks browser requests for one node.

    `access` is the access mode, and `allowed` holds results of `allowed_entry`. `members` holds the addresses of the cluster's
    nodes, whose host names are accepted too.
    """

    def __init__(self, access: str = "loopback", allowed: Iterable[str] = (), members: Iterable[str] = ()) -> None:
        self._access = access
        entries = set(allowed)
        self._origins = {entry for entry in entries if "://" in entry}
        self._hosts = {_host_of(entry.rpartition("://")[2]) for entry in (*entries, *members)} - {""}

    def check(self, request: Request) -> None:
        """Sets the CORS headers of the response. Raises ForbiddenError if the request comes from a page that is not allowed."""
        headers = request.headers
        origin = headers.get("origin")
        if self._origins:
            request.response_headers = _CORS % origin.encode() if origin is not None and origin in self._origins else _VARY
        if self._access == "tokens":
            return
        host = headers.get("host", "")
        if not _is_local(host) and _host_of(host) not in self._hosts:
            detail = (
                f"this node has no access control and refuses requests for the host {host[:255]!r}; "
                f"use an IP address or localhost, or add the host to {_SETTING}"
            )
            raise ForbiddenError(detail, code="foreign_host", field="Host")
        if origin not in self._origins and self._is_foreign(origin, headers):
            page = "a web page of another origin" if origin is None else f"the origin {origin[:255]!r}"
            detail = (
                f"this node has no access control and refuses requests from {page}; "
                f"if you trust the page, add its origin to {_SETTING}"
            )
            raise ForbiddenError(detail, code="foreign_origin", field="Origin")

    def check_origin(self, headers: Mapping[str, str]) -> None:
        """Raises ForbiddenError if the request has an `Origin` that is not listed or the node's own, in any access mode.

        MCP requires this check of its endpoint.
        """
        origin = headers.get("origin")
        host = headers.get("host", "")
        if origin is None or origin in self._origins:
            return
        if not (_is_own_origin(origin, host) and (_is_local(host) or _host_of(host) in self._hosts)):
            detail = f"the MCP endpoint refuses requests from the origin {origin[:255]!r}; if you trust it, add it to {_SETTING}"
            raise ForbiddenError(detail, code="foreign_origin", field="Origin")

    def _is_foreign(self, origin: str | None, headers: Mapping[str, str]) -> bool:
        site = headers.get("sec-fetch-site")
        if site in _CROSS_ORIGIN:
            # Allow following a link to the dashboard, which is a navigation without an Origin header. Requests for images and
            # scripts have no Origin either, but are still rejected because they are not navigations.
            return origin is not None or headers.get("sec-fetch-mode") != "navigate"
        if origin is None or site == "same-origin":
            return False
        return not _is_own_origin(origin, headers.get("host", ""))

    def preflight_headers(self, request: Request) -> bytes | None:
        """Returns the response headers if the request is a CORS preflight from an allowed origin, or else None."""
        headers = request.headers
        if request.method != "OPTIONS" or "access-control-request-method" not in headers:
            return None
        if headers.get("origin") not in self._origins:
            return None
        return _PREFLIGHT % (headers.get("access-control-request-headers", "*").encode("latin-1"), PREFLIGHT_CACHE_S)


def allowed_entry(text: str) -> str:
    """Normalizes one entry of `allowed_hosts` to the form that browsers send. Raises ConfigError."""
    entry = text.strip().lower().removesuffix("/")
    match = _ORIGIN.fullmatch(entry) or _AUTHORITY.fullmatch(entry)
    if match is None or int(match["port"] or 0) > 65_535:
        shown = re.sub(r"[^/]*@", "***@", text)
        raise ConfigError(
            f"--allowed-hosts: {shown!r} is neither a host name such as tasks.example.org nor an origin such as "
            "https://app.example.org:8443. List each one in ASCII, without a path or wildcard"
        )
    if "://" not in entry:
        return match["host"]
    is_default_port = match["port"] == _DEFAULT_PORTS.get(match["scheme"])
    return f"{match['scheme']}://{match['host']}" if is_default_port else entry


def _host_of(authority: str) -> str:
    """Returns the lower-case host of `host:port`, or "" if the string has another format."""
    match = _AUTHORITY.fullmatch(authority.strip().lower())
    return match["host"] if match else ""


def _address_of(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return None


@lru_cache(maxsize=64)
def _is_local(authority: str) -> bool:
    """Returns whether a Host header is an IP address or a name without dots, so that it cannot be a public DNS name.

    A missing header also counts, because HTTP/1.0 clients may omit it.
    """
    return "." not in authority or _address_of(_host_of(authority)) is not None


def _is_own_origin(origin: str, authority: str) -> bool:
    """Returns whether the page was loaded from the address that the request was sent to."""
    page = _ORIGIN.fullmatch(origin.lower())
    target = _AUTHORITY.fullmatch(authority.lower())
    if page is None or target is None or page["scheme"] not in _DEFAULT_PORTS:
        return False
    default_port = _DEFAULT_PORTS[page["scheme"]]
    if (page["host"], page["port"] or default_port) == (target["host"], target["port"] or default_port):
        return True
    # Behind nginx, the Host header may be the name of nginx's upstream block instead of the address that the browser used. The
    # two cannot be compared then, so accept any page that was loaded from a loopback address.
    is_upstream_name = target["port"] is None and "." not in target["host"] and not _is_loopback(target["host"])
    return is_upstream_name and _is_loopback(page["host"])


def _is_loopback(host: str) -> bool:
    address = _address_of(host)
    return host == "localhost" if address is None else address.is_loopback
