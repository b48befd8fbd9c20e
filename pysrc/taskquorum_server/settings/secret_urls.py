"""Keeps the secret parts of configured URLs out of logs and out of the displayed settings.

Receivers of webhooks and traces take their credentials from the user name, the path or the query, so only the scheme, host and
port of such a URL are shown.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Final
from urllib.parse import quote, unquote, urlsplit

_LIBRARIES: Final = ("aiohttp", "opentelemetry", "requests", "urllib3")
"""Logger name prefixes of the libraries that send requests to the secret URLs."""


def shown(url: str) -> str:
    """Returns the scheme, host and port of a URL, followed by `/***` if it has a path or query."""
    parts = urlsplit(url)
    has_more = parts.path.strip("/") or parts.query or parts.fragment
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{'/***' if has_more else ''}"


class SecretUrlFilter(logging.Filter):
    """Masks the secret parts of some URLs in the records of HTTP libraries, which log the URL of a failed request."""

    def __init__(self, urls: Iterable[str]) -> None:
        super().__init__()
        secrets = set()
        for parts in map(urlsplit, urls):
            for secret in (parts.netloc.rpartition("@")[0], parts.path.strip("/"), parts.query):
                secrets |= {secret, unquote(secret), quote(secret, safe="/%=&:")}
        self._secrets = sorted(filter(None, secrets), key=len, reverse=True)

    def filter(self, record: logging.LogRecord) -> bool:
        if self._secrets and record.name.startswith(_LIBRARIES):
            text = record.getMessage()
            if record.exc_info:  # The traceback would repeat the URL in each chained exception.
                text = f"{text}: {record.exc_info[1]!r}"
                record.exc_info = None
                record.exc_text = None
            for secret in self._secrets:
                text = text.replace(secret, "***")
            record.msg = text
            record.args = ()
        return True
