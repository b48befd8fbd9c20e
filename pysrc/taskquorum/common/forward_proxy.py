"""Finds the forward proxy through which clients and agents reach the cluster.

A proxy is used only if TASKQUORUM_PROXY asks for one. Many machines set HTTPS_PROXY for the internet while the cluster is on
the local network, where that proxy cannot reach it.
"""

from __future__ import annotations

import os
from base64 import b64encode
from typing import Final, NamedTuple
from urllib.parse import SplitResult, unquote, urlsplit

VARIABLE: Final = "TASKQUORUM_PROXY"
FROM_ENVIRONMENT: Final = "env"


class ForwardProxy(NamedTuple):
    """An HTTP proxy. `headers` holds its credentials, so that `url` can be shown in errors."""

    url: str
    headers: dict[str, str]


def proxy_for(server: str) -> ForwardProxy | None:
    """Returns the proxy for a server's URL, or None for a direct connection.

    Raises:
        ValueError: The proxy's URL is not valid.
    """
    given = os.environ.get(VARIABLE, "").strip()
    if given == FROM_ENVIRONMENT:
        given = standard_proxy(server)
    if not given:
        return None
    parts = urlsplit(given if "://" in given else f"http://{given}")
    address = parts.netloc.rpartition("@")[2]
    if parts.scheme != "http" or not parts.hostname or not _has_valid_port(parts):
        raise ValueError(f"the proxy selected by {VARIABLE} must have the form http://HOST:PORT, got {parts.scheme}://{address}")
    return ForwardProxy(f"http://{address}", basic_credentials(parts, "Proxy-Authorization"))


def standard_proxy(server: str) -> str:
    """Returns the proxy that HTTPS_PROXY, HTTP_PROXY and NO_PROXY choose for a server's URL, or an empty string."""
    from urllib import request  # Imported here because it is slow to import and rarely needed.

    parts = urlsplit(server)
    proxies = request.getproxies()
    if parts.scheme not in proxies or request.proxy_bypass(parts.netloc.rpartition("@")[2]):
        return ""
    return proxies[parts.scheme]


def basic_credentials(url: SplitResult, header: str) -> dict[str, str]:
    """Returns the header for the user and password in a URL, or no header if it has none."""
    if url.username is None:
        return {}
    return {header: "Basic " + b64encode(f"{unquote(url.username)}:{unquote(url.password or '')}".encode()).decode()}


def _has_valid_port(url: SplitResult) -> bool:
    try:
        return url.port != 0
    except ValueError:
        return False
