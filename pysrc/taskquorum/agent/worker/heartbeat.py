"""Sends an agent's heartbeats from a dedicated thread with its own connection.

The thread deliberately uses the standard library's blocking HTTP client. As a result, neither a task function that blocks the
event loop nor a slow poll can delay a heartbeat.
"""

from __future__ import annotations

import contextlib
import http.client
import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

import orjson

from taskquorum.agent.worker.machine_load import Load
from taskquorum.client.cluster_pin import ClusterPin
from taskquorum.client.transport import Credentials
from taskquorum.common.forward_proxy import ForwardProxy, basic_credentials
from taskquorum.common.lease import Key, Lease, lease_clock
from taskquorum.common.protocol import API_BASE
from taskquorum.common.urls import segment, without_userinfo
from taskquorum.errors import ProblemError, problem_error

TIMEOUT_S = 1.0
"""Timeout for one heartbeat request, in seconds. It leaves time to try two servers before the agent's lease runs out."""
RETRY_S = 0.1
"""Seconds to pause after a heartbeat has failed on every server."""
AFTER_START_S = 0.4
"""Maximum delay between the start of an attempt and the next heartbeat, in seconds.

The leader revokes an attempt that no heartbeat has listed within 2 s.
"""
STALL_S = 2 * TIMEOUT_S + 0.2
"""If a heartbeat is late by more than this many seconds, the agent's process was blocked.

A slow server cannot cause such a long delay, because requests time out sooner.
"""
ANSWER_BYTES_MAX = 8 << 20

log = logging.getLogger("taskquorum.agent")


class HeartbeatThread:
    """Sends the heartbeats for one registration. The thread exits when `stop` is called or the registration ends."""

    def __init__(
        self,
        servers: Sequence[str],
        credentials: Credentials,
        agent_id: str,
        agent_epoch: int,
        heartbeat_ms: int,
        lease: Lease,
        *,
        proxies: Mapping[str, ForwardProxy | None],
        pin: ClusterPin,
        on_reply: Callable[[Mapping[str, Any]], None],
        on_lost: Callable[[Sequence[Key]], None],
        on_unregistered: Callable[[ProblemError], None],
        on_failure: Callable[[str], None],
    ) -> None:
        """Creates the thread without starting it. All callbacks run on the heartbeat thread.

        `running` returns the attempts whose functions have been called. `on_reply` receives the body of each response, and
        `on_lost` receives the attempts that a response no longer lists. `on_unregistered` is called when the registration has
        ended, and `on_failure` when a server does not respond.
        """
        self._servers = list(servers)
        # The proxies are those of the agent's link, so that a task that sets a variable cannot divert the heartbeats.
        self._proxies = {server: proxies[without_userinfo(server)] for server in servers}
        self._credentials = credentials
        self._pin = pin
        self._headers = {"Content-Type": "application/json", **credentials.headers}
        self._path = f"{API_BASE}/agents/{segment(agent_id)}/heartbeat"
        self._agent_id = agent_id
        self._agent_epoch = agent_epoch
        self._interval_s = heartbeat_ms / 1000
        self._lease = lease
        self._on_reply = on_reply
        self._on_lost = on_lost
        self._on_unregistered = on_unregistered
        self._on_failure = on_failure
        self._load = Load()
        self._stop = threading.Event()
        self._woken = threading.Event()
        self._start_due: float | None = None
        """The deadline for the next heartbeat, set when an attempt has just started."""
        self._connection: http.client.HTTPConnection | None = None
        self._base = ""
        """The prefix to put before API paths in requests on the current connection."""
        self._route_headers: dict[str, str] = {}
        """Headers with the proxy credentials for the current connection."""
        self._has_logged_error = False
        self._thread = threading.Thread(target=self._run, name="taskquorum-heartbeat", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def request_stop(self) -> None:
        """Makes the thread exit after its current request, without waiting for it."""
        self._stop.set()
        self._woken.set()

    def stop(self) -> None:
        """Stops the thread and waits for it to exit, for at most twice `TIMEOUT_S`."""
        self.request_stop()
        self._thread.join(TIMEOUT_S * 2)

    def send_soon(self) -> None:
        """Brings the next heartbeat forward because an attempt is starting.

        Idle agents send few heartbeats. If the function blocks the event loop, only a heartbeat can show the cluster that it
        started.
        """
        if self._start_due is None and self._interval_s > 2 * AFTER_START_S:
            self._start_due = time.monotonic() + AFTER_START_S
            self._woken.set()

    def _wait(self, until: float) -> None:
        """Sleeps until the next heartbeat is due or the thread is stopped."""
        while not self._stop.is_set():
            start_due = self._start_due
            now = time.monotonic()
            if start_due is not None and now >= start_due and not self._lease.held():
                self._start_due = None  # The attempts that started have already finished, so no early heartbeat is needed.
                continue
            due = until if start_due is None else min(until, start_due)
            if now >= due:
                break
            self._woken.wait(due - now)
            self._woken.clear()
        self._start_due = None

    def _run(self) -> None:
        failures = 0
        while not self._stop.is_set():
            began = time.monotonic()
            if self._beat():
                failures = 0
                pause = self._interval_s - (time.monotonic() - began)
            else:
                failures += 1
                failed = self._servers.pop(0)
                self._servers.append(failed)
                self._on_failure(without_userinfo(failed))
                self._close()
                pause = RETRY_S if failures % len(self._servers) == 0 else 0.0
            self._wait(time.monotonic() + max(0.0, pause))
            if (late_s := time.monotonic() - began - max(0.0, pause)) > STALL_S:
                log.warning(
                    "the agent process was blocked for %.1f s, because a function held the GIL or the machine is short of "
                    "CPU. After 3 s, its tasks are given to other agents. Use isolation='process' to run such a function "
                    "outside the agent.",
                    late_s,
                )
        self._close()

    def _beat(self) -> bool:
        """Sends a heartbeat. Returns False if the next server should be tried."""
        try:
            is_accepted = self._send()
        except Exception:  # Top-level handler: without this thread, the agent would lose every task that it gets.
            if not self._has_logged_error:
                self._has_logged_error = True
                log.exception("a heartbeat failed unexpectedly and will be retried. Please report this bug.")
            return False
        self._has_logged_error = False
        return is_accepted

    def _read_load(self) -> dict[str, float] | None:
        """Returns the machine's load, or None if it cannot be read. Heartbeats must continue without free file descriptors."""
        try:
            return self._load.read()
        except OSError:
            return None

    def _send(self) -> bool:
        """Sends one heartbeat to the first server in the list. Returns False if the next server should be tried."""
        held = self._lease.held()
        body = orjson.dumps(
            {
                "agent_epoch": self._agent_epoch,
                "held": [{"task_id": task_id, "epoch": epoch} for task_id, epoch in held],
                "load": self._read_load(),
            }
        )
        sent_at = lease_clock()
        try:
            status, reply = self._post(body)
        except OSError, http.client.HTTPException, orjson.JSONDecodeError:
            return False
        # A proxy may respond with 404 while no node is behind it, so only trust a 404 that comes from a node.
        if status in (401, 403) or (status in (404, 409) and problem_error(status, reply).is_from_node):
            self._stop.set()
            self._on_unregistered(problem_error(status, reply))
            return True
        if status != 200:
            return False
        listed = reply.get("held")
        keys = None if listed is None else [(str(item["task_id"]), int(item["epoch"])) for item in listed]
        lease_ms = int(reply.get("lease_ms") or 0)
        lost = self._lease.renewed(sent_at, lease_ms, held, keys, lease_clock())
        if lost:
            self._on_lost(lost)
        self._on_reply(reply)
        if reply.get("heartbeat_ms"):
            self._interval_s = int(reply["heartbeat_ms"]) / 1000
        return lease_ms > 0

    def _post(self, body: bytes) -> tuple[int, dict[str, Any]]:
        if self._connection is None:
            self._connection = self._connect(self._servers[0])
        self._connection.request("POST", self._base + self._path, body, self._headers | self._route_headers | self._pin.headers)
        response = self._connection.getresponse()
        raw = response.read(ANSWER_BYTES_MAX)
        answer = orjson.loads(raw) if raw else {}
        return response.status, answer if isinstance(answer, dict) else {}

    def _connect(self, server: str) -> http.client.HTTPConnection:
        url = urlsplit(server)
        proxy = self._proxies[server]
        self._base = url.path
        self._route_headers = basic_credentials(url, "Authorization")
        first_hop = url if proxy is None else urlsplit(proxy.url)
        port = first_hop.port or (443 if first_hop.scheme == "https" else 80)
        if url.scheme == "https":
            secure = http.client.HTTPSConnection(
                first_hop.hostname or "", port, timeout=TIMEOUT_S, context=self._credentials.tls()
            )
            if proxy is not None:
                secure.set_tunnel(url.hostname or "", url.port or 443, proxy.headers)
            return secure
        if proxy is not None:
            self._base = f"http://{url.netloc.rpartition('@')[2]}{url.path}"
            self._route_headers |= proxy.headers
        return http.client.HTTPConnection(first_hop.hostname or "", port, timeout=TIMEOUT_S)

    def _close(self) -> None:
        if self._connection is not None:
            with contextlib.suppress(OSError):
                self._connection.close()
            self._connection = None
