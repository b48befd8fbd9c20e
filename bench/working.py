"""Agents that hold a task for as long as its data says, over raw HTTP, and the ledger of what they did.

One poll loop an agent: it names what is held, carries what has ended, and waits until the next end. What an
agent does counts only if the cluster accepted it.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import orjson

from testkit.wire import Connection

WAIT_MS_MAX = 2_000


@dataclass(slots=True)
class Run:
    """One attempt that an agent held; seconds of `time.perf_counter`."""

    task_id: str
    epoch: int
    tenant: str
    agent: str
    start: float
    end: float
    accepted: bool = False


@dataclass
class Ledger:
    """What all agents of a measurement did."""

    runs: list[Run] = field(default_factory=list)
    refused: dict[str, int] = field(default_factory=dict)
    """Refused results by code."""

    def accepted(self) -> list[Run]:
        """Attempts whose result counted, in order of their start."""
        return sorted((run for run in self.runs if run.accepted), key=lambda run: run.start)

    def while_waiting(self, submitted: Mapping[str, float], slots: int) -> float:
        """Utilisation of `slots` over the moments at which some submitted task had not started: what was idle then was idle
        for nothing. `submitted` maps ids to moments."""
        moves = sorted((min(submitted[run.task_id], run.start), run.start) for run in self.runs if run.task_id in submitted)
        spans: list[list[float]] = []
        for since, until in moves:
            if spans and since <= spans[-1][1]:
                spans[-1][1] = max(spans[-1][1], until)
            else:
                spans.append([since, until])
        whole = sum(until - since for since, until in spans)
        return sum(self.busy_s(since, until) for since, until in spans) / (slots * whole) if whole else 0.0

    def busy_s(self, since: float, until: float) -> float:
        """Seconds of slots in use between two moments."""
        return sum(max(0.0, min(run.end, until) - max(run.start, since)) for run in self.runs)


class WorkingAgent:
    """One agent of `slots` slots; a task's data is `{"seconds", "tenant"?}`. It leaves a node that does not answer."""

    def __init__(self, name: str, ports: Sequence[int], ledger: Ledger, slots: int = 1, task_type: str = "work") -> None:
        self.name = name
        self.slots = slots
        self.task_type = task_type
        self._ledger = ledger
        self._ports = list(ports)
        self._connection = Connection("127.0.0.1", self._ports[0])
        self._held: dict[str, Run] = {}
        self._begun: set[tuple[str, int]] = set()
        """Attempts of the past: a node that is behind hands them over again, and the agent drops them."""
        self._epoch = 0
        self._sequence = 0

    async def register(self) -> None:
        """Joins; what it held before is given up."""
        body = {"id": self.name, "resources": {"slots": self.slots}, "task_types": [self.task_type]}
        while True:
            status, raw = await self._call("POST", "/agents", body)
            if status in (200, 201):
                self._epoch = orjson.loads(raw)["agent_epoch"]
                self._held.clear()
                return

    async def run(self) -> None:
        """Works until cancelled."""
        while True:
            now = time.perf_counter()
            ended = [run for run in self._held.values() if run.end <= now]
            for run in ended:
                del self._held[run.task_id]
            await self._poll(ended, self._wait_ms(now))

    async def leave(self) -> None:
        """Tells the cluster that it goes; its tasks go back at once."""
        with contextlib.suppress(OSError):
            await self._call("DELETE", f"/agents/{self.name}", None)
        self._connection.close()

    def close(self) -> None:
        """Vanishes without a word."""
        self._connection.close()

    def _wait_ms(self, now: float) -> int:
        """Until the next end, rounded up."""
        ends = [run.end for run in self._held.values()]
        return min([WAIT_MS_MAX, *(int((end - now) * 1000) + 1 for end in ends)])

    async def _poll(self, ended: list[Run], wait_ms: int) -> None:
        self._sequence += 1
        body = {
            "agent_epoch": self._epoch,
            "poll_seq": self._sequence,
            "held": [{"task_id": run.task_id, "epoch": run.epoch} for run in self._held.values()],
            "results": [{"task_id": run.task_id, "epoch": run.epoch, "status": "completed", "result": 1} for run in ended],
            "max": self.slots,
            "wait_ms": wait_ms,
        }
        status, raw = await self._call("POST", f"/agents/{self.name}/poll", body)
        answer = orjson.loads(raw)
        if status == 200:
            self._take(answer, ended)
            return
        # Nothing was taken: the results go with the next poll.
        self._held.update((run.task_id, run) for run in ended)
        if status in (404, 409):
            await self.register()

    def _take(self, answer: dict[str, Any], ended: list[Run]) -> None:
        for run, told in zip(ended, answer["results"], strict=True):
            run.accepted = told.get("accepted") is True
            if not run.accepted:
                code = str(told.get("code") or told.get("problem", {}).get("code"))
                self._ledger.refused[code] = self._ledger.refused.get(code, 0) + 1
        now = time.perf_counter()
        for command in answer["commands"]:
            lost = self._held.pop(command.get("task_id"), None)
            if lost is not None:
                lost.end = now
        for item in answer["assignments"]:
            if item["task_id"] in self._held or (item["task_id"], item["epoch"]) in self._begun:
                continue
            self._begun.add((item["task_id"], item["epoch"]))
            data = item["task_data"]
            run = Run(item["task_id"], item["epoch"], data.get("tenant", ""), self.name, now, now + data["seconds"])
            self._held[run.task_id] = run
            self._ledger.runs.append(run)

    async def _call(self, method: str, path: str, body: object) -> tuple[int, bytes]:
        """The answer of the first node that gives one other than 503."""
        while True:
            with contextlib.suppress(OSError):
                # A node that stands still is left before the lease ends.
                async with asyncio.timeout(WAIT_MS_MAX / 1000 + 0.5):
                    status, raw = await self._connection.call(method, path, body)
                if status not in (429, 503):
                    return status, raw
            self._connection.close()
            self._ports.append(self._ports.pop(0))
            self._connection = Connection("127.0.0.1", self._ports[0])
            await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def at_work(agents: Sequence[WorkingAgent]) -> AsyncIterator[None]:
    """The agents work while the block runs, and leave after it."""
    await asyncio.gather(*(agent.register() for agent in agents))
    tasks = [asyncio.create_task(agent.run()) for agent in agents]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        ended = await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.gather(*(agent.leave() for agent in agents))
    for result in ended:
        if isinstance(result, Exception):
            raise result
