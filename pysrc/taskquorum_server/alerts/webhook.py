"""Notifies a URL when alerts start and stop firing: signed, retried until it responds, and without blocking the node.

What always holds:

* One message is in flight at a time; changes meanwhile are merged, the newest state of each alert counts: no backlog.
* A message is tried at most ATTEMPTS_MAX times. A firing alert is repeated every REPEAT_S, for receivers that missed its start or
  the death of its sender; `cluster_id`, `node_id` and `name` identify an alert.

The signature is the header `Taskquorum-Signature: t=<unix seconds>,v1=<hex>`: the HMAC-SHA256, under the shared secret, of the
time, a dot and the body. A receiver compares it in constant time and refuses what is older than some minutes.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import logging
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import aiohttp
import msgspec

from taskquorum_server.alerts.rules import Alert

LOG = logging.getLogger("taskquorum.alerts")

ATTEMPTS_MAX: Final = 10
BACKOFF_S: Final = 1.0
"""Before the second try; each further one waits twice as long, up to BACKOFF_S_MAX."""
BACKOFF_S_MAX: Final = 60.0
TIMEOUT_S: Final = 10.0
REPEAT_S: Final = 300.0
_RETRYABLE_STATUSES: Final = frozenset({408, 425, 429})
"""Answers below 500 after which another try may help."""


def signature(secret: str, unix_s: int, body: bytes) -> str:
    """The value of `Taskquorum-Signature`."""
    mac = hmac.new(secret.encode(), b"%d.%b" % (unix_s, body), hashlib.sha256)
    return f"t={unix_s},v1={mac.hexdigest()}"


class Webhook:
    """The alerts that were notified, and the one task that sends. Belongs to the loop's thread."""

    def __init__(self, url: str, secret: str, node_id: str, now: Callable[[], float] = time.monotonic) -> None:
        self._url = url
        self._secret = secret
        self._node_id = node_id
        self._now = now
        self._cluster_id: str | None = None
        self._notified: dict[str, tuple[Alert, float]] = {}
        """By name: alerts notified as firing, and when last."""
        self._waiting: dict[str, dict[str, Any]] = {}
        self._wake = asyncio.Event()
        self.sent = 0
        self.failed = 0

    def notify(self, cluster_id: str | None, alerts: Sequence[Alert]) -> None:
        """Takes the alerts that fire now; queues messages for those that started, changed severity or ended."""
        self._cluster_id = cluster_id
        now, firing = self._now(), {alert.name: alert for alert in alerts}
        for name, alert in firing.items():
            last = self._notified.get(name)
            if last is None or last[0].severity != alert.severity or now - last[1] >= REPEAT_S:
                self._notified[name] = (alert, now)
                self._queue(alert, "firing")
        for name in self._notified.keys() - firing.keys():
            self._queue(self._notified.pop(name)[0], "resolved")

    def _queue(self, alert: Alert, state: str) -> None:
        self._waiting[alert.name] = {"state": state, **msgspec.to_builtins(alert)}
        self._wake.set()

    async def run(self) -> None:
        """Sends until it is cancelled."""
        timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
        async with aiohttp.ClientSession(timeout=timeout) as session:
            while True:
                await self._wake.wait()
                self._wake.clear()
                alerts, self._waiting = list(self._waiting.values()), {}
                if await self._deliver(session, alerts):
                    self.sent += 1
                else:
                    self.failed += 1
                    names = ", ".join(alert["name"] for alert in alerts)
                    LOG.error("alert webhook: delivery failed, notifications dropped: %s", names)

    async def _deliver(self, session: aiohttp.ClientSession, alerts: list[dict[str, Any]]) -> bool:
        """Whether the receiver took them."""
        body = msgspec.json.encode({"cluster_id": self._cluster_id, "node_id": self._node_id, "alerts": alerts})
        for attempt in range(ATTEMPTS_MAX):
            if attempt:
                await asyncio.sleep(min(BACKOFF_S * 2 ** (attempt - 1), BACKOFF_S_MAX))
            headers = {
                "Content-Type": "application/json",
                "Taskquorum-Signature": signature(self._secret, int(time.time()), body),
            }
            try:
                # A redirect could send the message to another party.
                async with session.post(self._url, data=body, headers=headers, allow_redirects=False) as answer:
                    status = answer.status
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                LOG.warning("alert webhook: request failed: %s", type(error).__name__)
                continue
            if 200 <= status < 300:
                return True
            LOG.warning("the alert webhook answered %d", status)
            if status < 500 and status not in _RETRYABLE_STATUSES:
                return False
        return False
