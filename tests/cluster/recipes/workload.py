"""Keeps a client and an agent at work during a recipe, and checks what their user sees afterwards."""

import contextlib
import threading
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

from taskquorum import Client, Task
from tests.cluster.recipes.deployment import TASKQUORUM
from tests.cluster.recipes.worker import STEPS
from tests.support.checkout import ROOT
from tests.support.process import Process, stop_all
from tests.support.waiting import TIMEOUT_S, until

AGENT = [*TASKQUORUM, "agent", "tests.cluster.recipes.worker:write", "--slots", "8"]
SUBMIT_PAUSE_S = 0.1
SUBMITS_MAX = 3_000
HELD = "held"


class Workload:
    """One client and its agents. Use it as a context manager.

    Attributes:
        acknowledged: The id of every task whose submit has returned, by the name of its order.
        environment: The variables with which a program connects to the cluster.
    """

    def __init__(self, folder: Path, servers: str, token: str | None = None, ca: Path | None = None) -> None:
        self.client = Client(servers, token=token, ca=ca)
        self.acknowledged: dict[str, str] = {}
        self.environment = {"TASKQUORUM_SERVER": servers, "PYTHONPATH": str(ROOT)}
        if token is not None:
            self.environment |= {"TASKQUORUM_TOKEN": token, "TASKQUORUM_CA": str(ca)}
        self.agents: list[Process] = []
        self._folder = folder
        (folder / "bill").touch()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()
        stop_all(self.agents)
        self.client.close()

    def start_agent(self, task_type: str = "write") -> Process:
        agent = Process([*AGENT, "--task-type", task_type], self._folder / "agents.log", self.environment)
        self.agents.append(agent)
        agent.start()
        return agent

    def submit(self, name: str = "", task_type: str = "write") -> str:
        name = name or f"order-{uuid.uuid4().hex[:12]}"
        order = {"name": name, "folder": str(self._folder), "is_held": name == HELD}
        self.acknowledged[name] = self.client.submit(Task(task_type, order)).id
        return self.acknowledged[name]

    @contextlib.contextmanager
    def submitting(self) -> Iterator[None]:
        """Submits tasks steadily during the block, and raises the error of any submit that fails."""
        stop = threading.Event()

        def submit_steadily() -> None:
            for _ in range(SUBMITS_MAX):
                self.submit()
                if stop.wait(SUBMIT_PAUSE_S):
                    return

        with ThreadPoolExecutor(1) as thread:
            submitter = thread.submit(submit_steadily)
            try:
                self.check_service()
                yield
                self.check_service()
            finally:
                stop.set()
            submitter.result()

    def hold(self) -> None:
        """Starts a task that stays inside its last paid step until `release`."""
        self.submit(HELD)
        until(lambda: self.bill()[f"{HELD}/{STEPS[-1]}"], "the held step runs")

    def release(self) -> None:
        (self._folder / "release").touch()

    def bill(self) -> Counter[str]:
        """Returns how often each paid step has run."""
        return Counter((self._folder / "bill").read_text().splitlines())

    def check_service(self, task_type: str = "write") -> None:
        """Checks that a new task completes."""
        task = self.client.wait(self.submit(task_type=task_type), timeout_s=TIMEOUT_S)
        assert task.status == "completed", task

    def check_completed(self) -> None:
        """Releases the held step, and checks that every acknowledged task completes with its own result."""
        self.release()
        for name, task_id in self.acknowledged.items():
            task = self.client.wait(task_id, timeout_s=TIMEOUT_S)
            assert (task.status, task.result) == ("completed", [name, *STEPS]), task

    def repeated_steps(self) -> list[str]:
        return [step for step, count in self.bill().items() if count > 1]

    def check_undisturbed(self) -> None:
        """Checks that every acknowledged task completes, and that each of its paid steps has run exactly once."""
        self.check_completed()
        assert self.repeated_steps() == [], self.agents[-1].log_tail(40)
        assert len(self.bill()) == len(STEPS) * len(self.acknowledged)
