"""An agent's heartbeats: a thread with a connection of its own, so that no task can delay them.

It uses the standard library's blocking HTTP client on purpose: nothing that a task's function does
to the event loop, and nothing that the poll waits for, can delay a heartbeat.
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

from taskquorum.agent.machine_load import Load
from taskquorum.client.transport import Credentials
from taskquorum.common.lease import Key, Lease, lease_clock
from taskquorum.common.protocol import API_BASE
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, problem_error

TIMEOUT_S = 1.0
"""Longest time for one heartbeat's answer; two servers can be tried before the agent fences itself."""
RETRY_S = 0.1
"""Pause after a heartbeat that failed on every server."""
AFTER_START_S = 0.4
"""The next heartbeat follows the start of an attempt within this time; the leader revokes after 2 s what no heartbeat lists."""
STALL_S = 2 * TIMEOUT_S + 0.2
"""No server can delay one heartbeat for longer: this process was blocked."""
ANSWER_BYTES_MAX = 8 << 20

log = logging.getLogger("taskquorum.agent")


class HeartbeatThread:
    """Heartbeats of one registration. The thread ends by `stop`, or with the registration."""

    def __init__(
        self,
        servers: Sequence[str],
        credentials: Credentials,
        agent_id: str,
        agent_epoch: int,
        heartbeat_ms: int,
        lease: Lease,
        *,
        running: Callable[[], Sequence[Key]],
        on_reply: Callable[[Sequence[Mapping[str, Any]]], None],
        on_lost: Callable[[Sequence[Key]], None],
        on_unregistered: Callable[[ProblemError], None],
        on_failure: Callable[[str], None],
    ) -> None:
        """The callbacks run on this thread: attempts whose functions were called, a reply's commands (often none), attempts
        lost by it, the registration has ended, a server did not answer."""
        self._servers = list(servers)
        self._credentials = credentials
        self._headers = {"Content-Type": "application/json", **credentials.headers}
        self._path = f"{API_BASE}/agents/{segment(agent_id)}/heartbeat"
        self._agent_id = agent_id
        self._agent_epoch = agent_epoch
        self._interval_s = heartbeat_ms / 1000
        self._lease = lease
        self._on_reply, self._on_lost, self._on_unregistered, self._on_failure = on_reply, on_lost, on_unregistered, on_failure
        self._running = running
        self.reports_starts = False
        """For servers of older releases, which take an attempt for started only when a poll says so: this thread reports it while
        a function blocks the agent's loop. Newer ones take it from the heartbeats."""
        self._reported: set[Key] = set()
        self._seen: set[Key] = set()
        self._load = Load()
        self._stop, self._woken = threading.Event(), threading.Event()
        self._start_due: float | None = None
        """When the next heartbeat is due at the latest, because an attempt has started."""
        self._connection: http.client.HTTPConnection | None = None
        self._thread = threading.Thread(target=self._run, name="taskquorum-heartbeat", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Ends the thread and waits for it (at most two timeouts)."""
        self._stop.set()
        self._woken.set()
        self._thread.join(TIMEOUT_S * 2)

    def send_soon(self) -> None:
        """An attempt starts. Idle agents send few heartbeats, and while a function blocks the agent's loop only a heartbeat shows
        that it has started: the next one must follow soon."""
        if self._start_due is None and self._interval_s > 2 * AFTER_START_S:
            self._start_due = time.monotonic() + AFTER_START_S
            self._woken.set()

    def _wait(self, until: float) -> None:
        """Until the next heartbeat is due, or the thread is to end."""
        while not self._stop.is_set():
            start_due, now = self._start_due, time.monotonic()
            if start_due is not None and now >= start_due and not self._lease.held():
                self._start_due = None  # What has started has ended: there is nothing to list.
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
            if self._send():
                failures = 0
                if self.reports_starts:
                    self._report_starts()
                pause = self._interval_s - (time.monotonic() - began)
            else:
                failures += 1
                failed = self._servers.pop(0)
                self._servers.append(failed)
                self._on_failure(failed)
                self._close()
                pause = RETRY_S if failures % len(self._servers) == 0 else 0.0
            self._wait(time.monotonic() + max(0.0, pause))
            if (late_s := time.monotonic() - began - max(0.0, pause)) > STALL_S:
                log.warning(
                    "this process was blocked for %.1f s: a function held the GIL, or the machine is out of CPU. After 3 s its "
                    "tasks go to other agents; isolation='process' runs such a function outside the agent",
                    late_s,
                )
        self._close()

    def note_reported(self, keys: Sequence[Key]) -> None:
        """A poll has reported that these have started."""
        self._reported.update(keys)

    def _report_starts(self) -> None:
        """Reports what has run since the last heartbeat and no poll has reported."""
        running = set(self._running())
        self._reported &= running
        for task_id, epoch in (running & self._seen) - self._reported:
            body = orjson.dumps({"agent_id": self._agent_id, "epoch": epoch})
            with contextlib.suppress(OSError, http.client.HTTPException, orjson.JSONDecodeError):
                self._post(body, f"{API_BASE}/tasks/{task_id}/start")
                self._reported.add((task_id, epoch))
        self._seen = running

    def _read_load(self) -> dict[str, float] | None:
        """None when it cannot be read: a process without free file descriptors must go on sending heartbeats."""
        try:
            return self._load.read()
        except OSError:
            return None

    def _send(self) -> bool:
        """One heartbeat to the first server; False when another should be tried."""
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
        except (OSError, http.client.HTTPException, orjson.JSONDecodeError):
            return False
        if status in (401, 403, 404, 409):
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
        self._on_reply(reply.get("commands") or [])
        if reply.get("heartbeat_ms"):
            self._interval_s = int(reply["heartbeat_ms"]) / 1000
        return lease_ms > 0

    def _post(self, body: bytes, path: str = "") -> tuple[int, dict[str, Any]]:
        if self._connection is None:
            url = urlsplit(self._servers[0])
            host = url.hostname or ""
            if url.scheme == "https":
                tls = self._credentials.tls()
                self._connection = http.client.HTTPSConnection(host, url.port, timeout=TIMEOUT_S, context=tls)
            else:
                self._connection = http.client.HTTPConnection(host, url.port, timeout=TIMEOUT_S)
        self._connection.request("POST", urlsplit(self._servers[0]).path + (path or self._path), body, self._headers)
        response = self._connection.getresponse()
        raw = response.read(ANSWER_BYTES_MAX)
        answer = orjson.loads(raw) if raw else {}
        return response.status, answer if isinstance(answer, dict) else {}

    def _close(self) -> None:
        if self._connection is not None:
            with contextlib.suppress(OSError):
                self._connection.close()
            self._connection = None
