"""Runs a cluster under a memory limit, creates the objects that cases refer to, and measures the cost of requests."""

import http.client
import json
import re
import resource
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bench.request_sweep.case import AGENT, AGENT_EPOCH, FINISHED_TASK, RUNNING_TASK, Case
from bench.request_sweep.probed_node import TICK_S, open_probe
from taskquorum.common.protocol import JOURNAL_LABEL, STEPS_LABEL
from taskquorum_server._native import BUDGET_UNITS_MAX
from taskquorum_server.features.documents.schema import Retention
from tests.support.checkout import ROOT
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node

CAP_BYTES: Final = 1536 << 20
TIMEOUT_S: Final = 180.0
_FULL_AGENT: Final = {"id": "full", "task_types": ["served"], "resources": {"slots": 1}}


@dataclass(frozen=True)
class Cost:
    """The response to one request, and what the nodes spent on it."""

    status: int
    """The HTTP status, or 0 if there was no response."""
    code: str
    detail: str
    stretch_s: float
    cpu_s: float
    memory_bytes: int
    """How far the resident memory of the leader rose above its level before the request."""


class Target:
    """Sends all requests to the leader, which also runs the scheduling policy."""

    def __init__(self, nodes: int) -> None:
        self.cluster = Cluster(nodes, timers=QUICK_ELECTIONS)
        self.ended: list[str] = []
        self.peak_bytes = 0
        self._limit_bytes = 0
        self._probes = []
        for node in self.cluster.nodes.values():
            probe = self.cluster.directory / f"{node.name}.probe"
            probe.write_bytes(bytes(8))
            self._probes.append(open_probe(probe))
            node.command[1:3] = ["-m", "bench.request_sweep.probed_node"]
            node.command.append("--small")
            node.environment |= {"SWEEP_PROBE": str(probe), "PYTHONPATH": f"{ROOT / 'pysrc'}:{ROOT}"}

    def start(self) -> None:
        self._start(list(self.cluster.nodes.values()))
        # An idle node has reserved address space for its threads that it does not use, so the cap comes on top of that.
        self._limit_bytes = self._memory("VmData") + CAP_BYTES
        for node in self.cluster.nodes.values():
            self._cap(node)
        self._register()
        self.finished = self._new_attempt()
        self._call("POST", f"/tasks/{self.finished}/complete", {"agent_id": AGENT, "epoch": 1})
        self._call("PUT", "/quotas/sweep", {"concurrency": 1})
        self._full_epoch = self._call("POST", "/agents", _FULL_AGENT)["agent_epoch"]

    def restart(self) -> None:
        """Kills all nodes and starts them again under the cap."""
        self.revive("before the restart")
        self.cluster.kill_all()
        self._start(list(self.cluster.nodes.values()))
        self.revive("after the restart")

    def revive(self, when: str) -> None:
        """Records the nodes that have exited, and restarts them."""
        if dead := [node for node in self.cluster.nodes.values() if not node.alive]:
            for node in dead:
                self.ended.append(f"{node.name} exited with code {node.wait_ended()} ({when}):\n{node.log_tail(6)}")
                print(self.ended[-1], flush=True)
            self._start(dead)

    def _start(self, nodes: list[Node]) -> None:
        for node in nodes:
            node.start()
            if self._limit_bytes:
                self._cap(node)
        self.cluster.wait_ready(timeout_s=TIMEOUT_S)
        self.leader = self.cluster.leader(TIMEOUT_S)

    def _cap(self, node: Node) -> None:
        resource.prlimit(node.pid, resource.RLIMIT_CORE, (0, 0))
        resource.prlimit(node.pid, resource.RLIMIT_DATA, (self._limit_bytes, self._limit_bytes))

    def _call(self, method: str, path: str, body: object = None) -> Any:
        answer = self.leader.call(method, path, body, TIMEOUT_S)
        assert answer.status < 300, (method, path, answer.raw[:500])
        return answer.body

    def _register(self) -> None:
        labels = {STEPS_LABEL: "true", JOURNAL_LABEL: "true"}
        body = {"id": AGENT, "task_types": ["attempt"], "resources": {"slots": 1_000}, "labels": labels}
        self._agent_epoch = self._call("POST", "/agents", body)["agent_epoch"]

    def _new_attempt(self, **fields: object) -> str:
        task_id: str = self._call("POST", "/tasks/distributed", {"task_type": "attempt", **fields})["id"]
        self._call("GET", f"/tasks/distributed/{task_id}?until=assigned&wait_ms=60000")
        self._call("POST", f"/tasks/{task_id}/start", {"agent_id": AGENT, "epoch": 1})
        return task_id

    @contextmanager
    def prepared(self, case: Case, items: int, body: bytes) -> Iterator[tuple[str, bytes]]:
        """Yields the path and body with their placeholders replaced by real objects. Cancels any task started for them."""
        # Send heartbeats, because the whole sweep takes longer than a lease lasts.
        for agent_id, epoch in ((AGENT, self._agent_epoch), ("full", self._full_epoch)):
            self.leader.try_call("POST", f"/agents/{agent_id}/heartbeat", {"agent_epoch": epoch}, TIMEOUT_S)
        if case.template is not None:
            self.leader.try_call("PUT", "/templates/sweep", case.template(items), TIMEOUT_S)
        budgeted: dict[str, object] = {}
        if "budget" in case.name.lower() or "SpendBody" in case.name or "ReserveStep" in case.name:
            units = [f"n0-{position}" for position in range(BUDGET_UNITS_MAX)]  # The names that the cases use.
            self._call("PUT", "/budgets/sweep", {"limits": dict.fromkeys(units, 10**9)})
            budgeted = {"budget": "sweep", "cost_estimate": dict.fromkeys(units, 1)}
        if FINISHED_TASK.encode() in body and self.leader.call("GET", f"/tasks/{self.finished}/events").status == 404:
            self.finished = self._new_attempt()
            self._call("POST", f"/tasks/{self.finished}/complete", {"agent_id": AGENT, "epoch": 1})
        needs_attempt = RUNNING_TASK in case.path or RUNNING_TASK.encode() in body
        task_id = self._new_attempt(**budgeted) if needs_attempt else RUNNING_TASK
        if case.path.endswith(("/retry", "/fork")):
            attempt = {"agent_id": AGENT, "epoch": 1}
            self._call("POST", f"/tasks/{task_id}/steps", attempt | {"steps": [{"name": "first"}]})
            self._call("POST", f"/tasks/{task_id}/fail", attempt | {"error": {"code": "sweep", "retryable": False}})
        if case.path.endswith("/input"):
            self._call("POST", f"/tasks/{task_id}/suspend", {"agent_id": AGENT, "epoch": 1, "prompt": "?"})
        for stand_in, real in ((RUNNING_TASK, task_id), (FINISHED_TASK, self.finished), (AGENT_EPOCH, self._agent_epoch)):
            body = body.replace(str(stand_in).encode(), str(real).encode())
        yield case.path.replace(RUNNING_TASK, task_id), body
        if needs_attempt:
            self.leader.try_call("POST", f"/tasks/{task_id}/cancel", {"mode": "kill"}, TIMEOUT_S)

    def measure(self, case: Case, items: int, body: bytes) -> Cost:
        """Sends one request, and then cancels the tasks that it created."""
        with self.prepared(case, items, body) as (path, text):
            self.reset_probes()
            memory, cpu_s = self._memory("VmRSS"), self._cpu_s()
            status, raw = self.send(case, path, text)
            stretch_s = self.longest_stretch_s()
            cpu_s, memory = (self._cpu_s() - cpu_s, self._memory("VmHWM") - memory) if self.leader.alive else (0.0, 0)
        self.revive(case.name)
        self.clean_up(case, status, raw)
        problem = json.loads(raw) if status >= 400 else {}
        detail = f"{problem.get('field', '')} {problem.get('detail', '')}"
        return Cost(status, problem.get("code", ""), detail, stretch_s, cpu_s, memory)

    def send(self, case: Case, path: str, text: bytes) -> tuple[int, bytes]:
        """Returns the status and the body of the response. For a streamed response, only the first line is read."""
        with closing(http.client.HTTPConnection(self.leader.host, self.leader.http_port, timeout=TIMEOUT_S)) as connection:
            with suppress(OSError):  # The server rejects an oversized body before all of it has been sent.
                connection.request(case.method, f"/api/v1{path}", text, {"Content-Type": case.content_type})
            if connection.sock is None:
                return 0, b""
            with suppress(OSError, http.client.HTTPException):
                response = connection.getresponse()
                return response.status, response.readline() if response.chunked else response.read()
        return 0, b""

    def clean_up(self, case: Case, status: int, raw: bytes) -> None:
        """Keeps the state small, so that the cap measures requests and not what a cluster stores."""
        if case.path == "/settings":
            self._call("PUT", "/settings", {"retention": dict.fromkeys(Retention.__struct_fields__), "currency": "USD"})
        if case.path == "/agents" and status in (200, 201):
            self.leader.try_call("DELETE", f"/agents/{json.loads(raw)['agent_id']}")
        if not 200 <= status < 300 or not case.path.startswith(("/tasks/distributed", "/txn")):
            return
        answer = json.loads(raw)
        for item in answer.get("items") or answer.get("results") or [answer]:
            if "id" in item:
                self.leader.try_call("POST", f"/tasks/{item['id']}/cancel", {"mode": "kill"}, TIMEOUT_S)

    def reset_probes(self) -> None:
        self.leader = self.cluster.leader(TIMEOUT_S)
        self.longest_stretch_s()
        Path(f"/proc/{self.leader.pid}/clear_refs").write_text("5")  # Resets VmHWM.
        for probe in self._probes:
            probe[0] = 0.0

    def longest_stretch_s(self) -> float:
        """Returns the longest time that any node's event loop was blocked since the probes were reset."""
        time.sleep(TICK_S)  # The timer is due after this, so it has run by the time the next response arrives.
        for _ in range(2):
            self.leader.try_call("GET", "/healthz", timeout_s=TIMEOUT_S)
        if self.leader.alive:
            self.peak_bytes = max(self.peak_bytes, self._memory("VmHWM"))
        return max(probe[0] for probe in self._probes)

    def _memory(self, name: str) -> int:
        found = re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{self.leader.pid}/status").read_text())
        return int(found[1]) << 10 if found else 0

    def _cpu_s(self) -> float:
        """The CPU time of all threads of the leader. Linux derives the id of this clock from the process id."""
        return time.clock_gettime(~self.leader.pid << 3 | 2)
