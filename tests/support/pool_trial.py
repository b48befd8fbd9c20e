"""Runs pool processes against a real engine and a real cluster, and observes their agents from outside."""

import contextlib
import json
import os
import signal
import sys
import threading
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol, Self

import psutil

from taskquorum import Client, Task
from tests.support.cluster import Cluster
from tests.support.process import Process, stop_all
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
WAIT_S = 240.0


class Site(Protocol):
    """A running engine."""

    engine: str
    environment: dict[str, str]

    def settings(self) -> dict[str, Any]: ...

    def leftovers(self, pool: str = "") -> list[str]: ...


@dataclass(frozen=True)
class Outcome:
    """The figures of `PoolTrial.run_with_kills`."""

    completed_once: int
    steps_repeated: int
    """Number of steps that ran again after they had been recorded."""
    tasks_resumed: int
    most_agents: int
    jobs_left: list[str]


class PoolTrial:
    """One pool whose jobs run `tests.support.pool_work`. Use it as a context manager. `settings` go into the pool file."""

    def __init__(self, site: Site, cluster: Cluster, directory: Path, name: str, **settings: Any) -> None:
        self.site, self.cluster, self.name = site, cluster, name
        self.file, self.gate = directory / f"{name}.yaml", directory / f"{name}.gate"
        self.most_agents = 0
        self._journal = directory / f"{name}.journal"
        self._journal.touch()
        self._pools: list[Process] = []
        self._done = threading.Event()
        self._watcher = threading.Thread(target=self._watch)
        self.settings: dict[str, Any] = {
            "name": name,
            "task_types": ["work"],
            "command": [sys.executable, "-m", "taskquorum", "agent", "tests.support.pool_work:agent"],
            "env": {"PYTHONPATH": str(ROOT), "POOL_TRIAL_JOURNAL": str(self._journal)},
            "agent": {"idle": 3},
            **site.settings(),
        }
        self.change(**settings)

    def __enter__(self) -> Self:
        self.client = Client(self.cluster.servers, timeout_s=WAIT_S)
        self._watcher.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._watcher.join()
        stop_all(self._pools)
        self.client.close()

    def change(self, **settings: Any) -> None:
        """Writes the pool file. JSON is a subset of YAML."""
        self.settings |= settings
        self.file.write_text(json.dumps(self.settings, indent=1))

    def start_pool(self, *options: str) -> Process:
        command = [sys.executable, "-m", "taskquorum", "pool", self.site.engine, str(self.file), "--log-format=json", *options]
        log = self.file.with_suffix(f".{len(self._pools)}.log")
        pool = Process(command, log, {**self.site.environment, "TASKQUORUM_SERVER": self.cluster.servers})
        self._pools.append(pool)
        pool.start()
        return pool

    def submit(self, count: int, step_s: float = 0.0) -> list[str]:
        tasks = [Task("work", {"step_s": step_s, "gate": str(self.gate)}) for _ in range(count)]
        return [submitted.id for submitted in self.client.submit_many(tasks)]

    def events(self, kind: str = "") -> list[Mapping[str, Any]]:
        """Returns the lines that the agents have written, of one kind or of all."""
        lines = [json.loads(line) for line in self._journal.read_text().split("\n")[:-1]]
        return [line for line in lines if kind in ("", line["event"])]

    def live_agents(self) -> list[int]:
        """Returns the process ids of the agents that are alive."""
        alive = []
        for event in self.events("process"):
            with contextlib.suppress(psutil.Error):
                process = psutil.Process(event["pid"])
                if process.environ().get("TASKQUORUM_AGENT_ID") == event["agent"]:
                    alive.append(process.pid)
        return alive

    def wait(self, condition: Any, what: str) -> Any:
        """Waits for a condition, checking it five times a second. A timeout shows the logs of the pool processes."""
        try:
            return until(lambda: condition() or self._done.wait(0.2), what, WAIT_S)
        except TimeoutError as error:
            raise TimeoutError(
                "\n".join([str(error), f"jobs: {self.site.leftovers(self.name)}", *(pool.log_tail() for pool in self._pools)])
            ) from None

    def wait_until_empty(self) -> None:
        self.wait(lambda: not self.site.leftovers(self.name) and not self.live_agents(), "the pool has no jobs")

    def run_with_kills(self, pool: Process, tasks: int, step_s: float) -> Outcome:
        """Fills the pool and empties it again, while the pool process, one job and the leader (of several nodes) are killed."""
        maximum = self.settings["maximum"]
        self.gate.unlink(missing_ok=True)
        task_ids = self.submit(tasks, step_s)

        def at_gate() -> set[int]:
            return {event["pid"] for event in self.events("step") if event["step"] == 2} & set(self.live_agents())

        self.wait(lambda: self.site.leftovers(self.name), "the first job exists")
        pool.kill()
        self.start_pool()
        self.start_pool()
        self.wait(lambda: len(at_gate()) >= maximum, "all agents are in the middle of a task")
        os.kill(min(at_gate()), signal.SIGKILL)
        self.wait(lambda: len(self.events("process")) > maximum and len(at_gate()) >= maximum, "the killed job is replaced")
        self.gate.touch()
        if len(self.cluster.nodes) > 1:
            self.wait(lambda: len(self.events("task")) > tasks // 3, "a third of the tasks have started")
            self.cluster.leader().kill()
        try:
            self.client.wait_many(task_ids, timeout_s=WAIT_S)
        except TimeoutError as error:
            waiting = [self.client.explain(one) for one in task_ids if not self.client.get(one).ended]
            raise TimeoutError(f"{error}. Jobs: {self.site.leftovers(self.name)}. Tasks: {waiting[:2]}") from None
        with contextlib.suppress(TimeoutError):
            self.wait_until_empty()
        return self._outcome(task_ids)

    def _outcome(self, task_ids: list[str]) -> Outcome:
        recorded, repeated = set(), 0
        for event in self.events():
            if event["event"] == "recorded":
                recorded.add((event["task"], event["step"]))
            repeated += event["event"] == "step" and (event["task"], event["step"]) in recorded
        completions = [[event["type"] for event in self.client.events(one)].count("completed") for one in task_ids]
        attempts = Counter(event["task"] for event in self.events("task"))
        resumed = sum(count > 1 for count in attempts.values())
        return Outcome(completions.count(1), repeated, resumed, self.most_agents, self.site.leftovers(self.name))

    def _watch(self) -> None:
        while not self._done.wait(0.1):
            # An agent that is alive in two successive samples was alive at the moment between them.
            self.most_agents = max(self.most_agents, len(set(self.live_agents()) & set(self.live_agents())))
