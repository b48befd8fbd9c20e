"""Sends signed notifications to a URL when alerts start and stop firing, with retries and without blocking the node.

* One message is in flight at a time. Changes that happen meanwhile are merged into the latest state of each alert, so no backlog
  builds up.
* A message is tried at most ATTEMPTS_MAX times in a row. Its notifications are then kept until the receiver accepts them or a
  newer state replaces them.
* A firing alert is sent again every REPEAT_S, in case the receiver lost it or the original sender died. An alert is identified by
  `cluster_id`, `node_id` and `name`.

Each request has the header `Taskquorum-Signature: t=<unix seconds>,v1=<hex>`. The hex value is the HMAC-SHA256 of the time, a dot
and the body, keyed with the shared secret. Receivers should compare it in constant time and reject requests that are more than a
few minutes old.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
import logging
import time
from collections.abc import Callable, Sequence
from typing import Any, Final
from urllib.parse import urlsplit

import aiohttp
import msgspec

from taskquorum_server.alerts.rules import Alert

LOG = logging.getLogger("taskquorum.alerts")

ATTEMPTS_MAX: Final = 10
BACKOFF_S: Final = 1.0
"""Delay before the first retry. It doubles with each further retry, up to BACKOFF_S_MAX."""
BACKOFF_S_MAX: Final = 60.0
TIMEOUT_S: Final = 10.0
REPEAT_S: Final = 300.0
PROBE_S: Final = 60.0
"""Interval at which an idle webhook checks that its receiver accepts connections."""
RETRY_S: Final = 10.0
"""How long to wait before trying again after a delivery or a connection check has failed."""
_RETRYABLE_STATUSES: Final = frozenset({408, 425, 429})
"""Status codes below 500 that are worth retrying."""


def signature(secret: str, unix_s: int, body: bytes) -> str:
    """Returns the value of the `Taskquorum-Signature` header."""
    mac = hmac.new(secret.encode(), b"%d.%b" % (unix_s, body), hashlib.sha256)
    return f"t={unix_s},v1={mac.hexdigest()}"


class Webhook:
    """Tracks which alerts have been sent, and delivers changes from a single task. Use it on the event loop's thread only."""

    def __init__(self, url: str, secret: str, node_id: str, now: Callable[[], float] = time.monotonic) -> None:
        self._url = url
        self._secret = secret
        self._node_id = node_id
        self._now = now
        self._cluster_id: str | None = None
        self._notified: dict[str, tuple[Alert, float]] = {}
        """Maps the name of each alert that was reported as firing to the alert and the time of its last notification."""
        self._waiting: dict[str, dict[str, Any]] = {}
        self._missed: dict[str, dict[str, Any]] = {}
        """Notifications whose delivery failed. They are retried in a separate message, so that new notifications still arrive
        if the receiver keeps rejecting these.
        """
        self._wake = asyncio.Event()
        self._failure = ""
        self.sent = 0
        self.failed = 0

    def notify(self, cluster_id: str | None, alerts: Sequence[Alert]) -> str:
        """Queues notifications for the alerts that have started, changed severity or been resolved. `alerts` are the firing ones.

        Returns:
            The reason why deliveries are failing, or "" if no failure is known.
        """
        self._cluster_id = cluster_id
        now = self._now()
        firing = {alert.name: alert for alert in alerts}
        for name, alert in firing.items():
            last = self._notified.get(name)
            if last is None or last[0].severity != alert.severity or now - last[1] >= REPEAT_S:
                self._notified[name] = (alert, now)
                self._queue(alert, "firing")
        for name in self._notified.keys() - firing.keys():
            self._queue(self._notified.pop(name)[0], "resolved")
        return self._failure

    def _queue(self, alert: Alert, state: str) -> None:
        self._missed.pop(alert.name, None)
        self._waiting[alert.name] = {"state": state, **msgspec.to_builtins(alert)}
        self._wake.set()

    async def run(self) -> None:
        """Delivers the queued notifications until the task is cancelled."""
        timeout = aiohttp.ClientTimeout(total=TIMEOUT_S)
        async with aiohttp.ClientSession(timeout=timeout) as session:
            while True:
                alerts = await self._next_message()
                if await self._try_to_deliver(session, list(alerts.values())):
                    self.sent += 1
                else:
                    self.failed += 1
                    self._missed |= {name: alert for name, alert in alerts.items() if name not in self._waiting}
                    LOG.error("alert webhook: delivery failed, retrying later for: %s. Check the receiver.", ", ".join(alerts))
                    await self._wait_for_change(RETRY_S)

    async def _next_message(self) -> dict[str, dict[str, Any]]:
        """Removes and returns the new notifications, or the failed ones if none are new. Waits if there is nothing to send."""
        while not self._waiting and not self._missed:
            await self._probe()
            await self._wait_for_change(RETRY_S if self._failure else PROBE_S)
        self._wake.clear()
        queue = self._waiting or self._missed
        alerts = queue.copy()
        queue.clear()
        return alerts

    async def _wait_for_change(self, timeout_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._wake.wait()

    async def _probe(self) -> None:
        """Opens and closes a connection, to detect an unreachable receiver before an alert has to be sent."""
        try:
            url = urlsplit(self._url)
            async with asyncio.timeout(TIMEOUT_S):
                _, writer = await asyncio.open_connection(url.hostname, url.port or (443 if url.scheme == "https" else 80))
        except Exception as error:  # noqa: BLE001 — the alert `webhook_failing` reports it, and the probes continue.
            self._failure = _unreachable(error)
        else:
            writer.close()
            self._failure = ""

    async def _try_to_deliver(self, session: aiohttp.ClientSession, alerts: list[dict[str, Any]]) -> bool:
        try:
            return await self._deliver(session, alerts)
        except Exception as error:  # noqa: BLE001 — later alerts must still be sent.
            # Show only the class, because the message may contain secret parts of the URL.
            self._failure = f"sending has failed unexpectedly ({type(error).__name__})"
            LOG.error("alert webhook: %s. If this keeps happening, please report it as a bug.", self._failure)
            return False

    async def _deliver(self, session: aiohttp.ClientSession, alerts: list[dict[str, Any]]) -> bool:
        """Posts the alerts, with retries. Returns whether the receiver accepted them."""
        body = msgspec.json.encode({"cluster_id": self._cluster_id, "node_id": self._node_id, "alerts": alerts})
        for attempt in range(ATTEMPTS_MAX):
            if attempt:
                await asyncio.sleep(min(BACKOFF_S * 2 ** (attempt - 1), BACKOFF_S_MAX))
            headers = {
                "Content-Type": "application/json",
                "Taskquorum-Signature": signature(self._secret, int(time.time()), body),
            }
            try:
                # Do not follow redirects, which could send the message to a third party.
                async with session.post(self._url, data=body, headers=headers, allow_redirects=False) as answer:
                    status = answer.status
            except (aiohttp.ClientError, OSError, TimeoutError, ValueError) as error:
                self._failure = _unreachable(error)
                LOG.warning("alert webhook: request failed with %s. Check that the receiver is reachable.", type(error).__name__)
                continue
            if 200 <= status < 300:
                self._failure = ""
                return True
            self._failure = f"the receiver responds with status {status}"
            LOG.warning("alert webhook: the receiver responded with status %d instead of 2xx. Check its log.", status)
            if status < 500 and status not in _RETRYABLE_STATUSES:
                return False
        return False


def _unreachable(error: Exception) -> str:
    """Describes a connection error by its class only, because its message may contain secret parts of the URL."""
    return f"the receiver cannot be reached ({type(error).__name__})"
