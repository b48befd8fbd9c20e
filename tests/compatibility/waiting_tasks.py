"""Leaves one task of each function in durable_worker.py waiting, and later checks that all finish without paying twice."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from taskquorum import Client, Task
from tests.compatibility.versions import agent_of, cluster_of
from tests.support.cluster import Cluster
from tests.support.process import Process
from tests.support.waiting import until

HOUR_MS = 3_600_000


class Case(NamedTuple):
    """The expected behaviour of one function in durable_worker.py. In each string, `{}` stands for the task's name."""

    waits_as: str
    """The task's status at the point where the version changes."""
    results: list[Any]
    """The start of the task's result, before the items that `finish` adds."""
    also_paid: tuple[str, ...] = ()
    """Paid calls that do not show in the result."""


CASES = {
    "sleeps": Case("delayed", ["paid {} before"]),
    "sleeps_in_a_thread": Case("delayed", ["paid {} before"]),
    "awaits_children": Case("waiting", ["paid {} first", "paid {} quick", "paid {} slow"]),
    "asks": Case("input_required", [text for n in range(3) for text in (f"yes to {{}} question {n}?", f"paid {{}} {n}")]),
    "asks_in_a_step": Case("input_required", ["paid {} inner", "yes to {} allowed?"]),
    "awaits_a_signal": Case("input_required", ["paid {} a", "paid {} b", "signal {}"]),
    "handles_errors": Case("delayed", ["reset", "paid {} unreliable", "no_credit"], ("{} unreliable", "{} declined")),
    "dies_in_an_effect": Case("running", ["paid {} verify"], ("{} refund",)),
    "doubts_an_effect": Case("input_required", [True], ("{} refund",)),
    "fails": Case("failed", ["paid {} before", "paid {} charge"], ("{} charge",)),
}


class Tasks:
    """Submits tasks, provides the answers, signals and time skips that they wait for, and checks their results."""

    def __init__(self, cluster: Cluster, client: Client, bill: Path) -> None:
        self.cluster, self.client, self.bill = cluster, client, bill
        self.submitted: dict[str, tuple[str, str]] = {}
        """The id and the type of each task, by its name."""
        self._answered: set[tuple[str, str]] = set()

    def agent(self, version: str, agent_id: str = "worker") -> Process:
        return agent_of(version, "durable_worker.py", self.cluster, agent_id, str(self.bill))

    def submit(self, task_type: str, name: str) -> None:
        self.submitted[name] = (self.client.submit(Task(task_type, name, retry={"backoff_ms": 1})).id, task_type)

    def leave_waiting(self, sdk: str) -> None:
        """Brings one task of each type to the point where the version changes, and kills the agent."""
        with self.agent(sdk, "first") as agent:
            self._run_until_all_wait()
            agent.kill()
        # Deleting the agent releases the task with the unfinished effect, without waiting for the long lease to expire.
        assert self.cluster.leader().call("DELETE", "/agents/first").status == 200

    def _run_until_all_wait(self) -> None:
        for task_type in CASES:
            self.submit(task_type, task_type)
        for _ in range(2):
            assert self.client.wait(self.submitted["asks"][0], until="input_required", timeout_s=60).status == "input_required"
            self.serve("asks")
        paid = {"sleeps before", "awaits_children quick", "awaits_children slow", "dies_in_an_effect refund"}
        until(lambda: paid <= set(self._paid()), f"{paid} are paid", 60)

        def all_wait() -> bool:
            statuses = {name: self.client.get(task_id).status for name, (task_id, _) in self.submitted.items()}
            return statuses == {name: case.waits_as for name, case in CASES.items()} and self._count_busy() == 1

        until(all_wait, "every task waits, and only the effect runs", 60)

    def serve(self, name: str) -> bool:
        """Gives a task the answer or signal that it waits for. Returns whether the task has completed."""
        task = self.client.get(self.submitted[name][0])
        assert task.status not in ("failed", "cancelled", "parked"), (name, task.error)
        if task.status == "input_required":
            signal, prompt = task["waits_for"].get("signal"), task["waits_for"].get("prompt")
            assert (name, signal or prompt) not in self._answered, f"{name} asks again: {task['waits_for']}"
            self._answered.add((name, signal or prompt))
            if signal:
                self.client.signal(signal, f"signal {signal}")
            else:
                answer = f"yes to {prompt}" if prompt.startswith(name) else True
                self.client.give_input(task.id, answer, question=task.questions[0]["id"])
        return task.succeeded

    def finish(self) -> None:
        """Ends the sleeps, retries the failed task and answers every question. Then checks the results and the bill."""
        # A sleep that begins after the skip would not be shortened.
        until(lambda: self._count_busy() == 0, "no task is busy", 60)
        assert self.cluster.leader().call("POST", "/cluster/skip-time", {"skip_ms": HOUR_MS}).status == 200
        self.client.retry(self.submitted["fails"][0])
        until(lambda: sum(map(self.serve, self.submitted)) == len(self.submitted), "every task has completed", 120)
        paid: list[str] = []
        for name, (task_id, task_type) in self.submitted.items():
            texts = [*CASES[task_type].results, "paid {} after", "yes to {} done?", "paid {} end"]
            expected = [text.format(name) if isinstance(text, str) else text for text in texts]
            assert self.client.get(task_id).result == expected
            paid += [text.removeprefix("paid ") for text in expected if str(text).startswith("paid ")]
            paid += [text.format(name) for text in CASES[task_type].also_paid]
        assert Counter(self._paid()) == Counter(paid)

    def _count_busy(self) -> int:
        return sum(task["status"] in ("ready", "assigned", "running") for task in self.client.list(limit=1000).items)

    def _paid(self) -> list[str]:
        return self.bill.read_text().splitlines()


@contextmanager
def tasks_on(version: str, folder: Path, nodes: int = 1) -> Iterator[Tasks]:
    (bill := folder / "bill").touch()
    with cluster_of(version, nodes) as cluster, Client(cluster.servers) as client:
        yield Tasks(cluster, client, bill)
