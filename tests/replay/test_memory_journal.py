"""Checks that the in-memory journal responds like a real node to seeded random sequences of requests.

Set TASKQUORUM_REPLAY_SEQUENCES to send more sequences than the default.
"""

from __future__ import annotations

import os
import random
import time
import uuid
from collections.abc import Iterator, Mapping
from itertools import zip_longest
from typing import Any, Final

import pytest

from taskquorum.errors import ProblemError
from taskquorum.testing.memory_task import ENDED, SUSPENDED, MemoryTask
from taskquorum.testing.step_store import entry_id
from tests.fault_suites.raw_agent import RawAgent
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

REQUESTS: Final = 70
FAR_US: Final = 1 << 58
STATUSES: Final = {
    "step": ("completed", "completed", "failed", "failed", "open", "abandoned"),
    "effect": ("begun", "begun", "completed", "failed"),
    "sleep": ("sleeping", "sleeping", "completed", "failed"),
    "question": ("asked", "asked", "asked", "completed"),
    "signal": ("asked",),
    "child": ("cancel",),
}
MARKS: Final = ("cancel", "reopen", "reopen_at_retry")
RESPONSE_FIELDS: Final = ("replayed", "held_back", "calls_ended", "last_number", "kept")
PAGE_FIELDS: Final = ("generation", "calls_ended", "last_number", "notes", "failures", "max_attempts", "data_version")
ROW_FIELDS: Final = (
    *("number", "name", "key", "n", "status", "kind", "order", "parent", "result", "error", "cancelled_after"),
    *("reopened", "reopens_at_retry", "rewound", "called_after", "notes"),
)


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(1) as cluster:
        yield cluster.leader()


class JournalAgent(RawAgent):
    def __init__(self, node: Node, name: str) -> None:
        super().__init__([node], name, name, slots=32)
        self._registration["labels"] = {"taskquorum.steps": "true", "taskquorum.journal": "true"}
        self.register()
        self._assignments: dict[str, Mapping[str, Any]] = {}

    def beat(self, wait_ms: int = 0) -> Mapping[str, Any]:
        """Returns the assignments that have arrived, by task id."""
        self._assignments |= {assignment["task_id"]: assignment for assignment in self.poll(wait_ms)["assignments"]}
        return self._assignments

    def take(self, task_id: str) -> Mapping[str, Any]:
        until(lambda: task_id in self._assignments or task_id in self.beat(50), f"the task {task_id} is assigned")
        return self._assignments.pop(task_id)


class Twins:
    """A pair of tasks, one on a real node and one in memory. Every request is sent to both."""

    def __init__(self, node: Node, seed: int) -> None:
        self.chance, self.log = random.Random(seed), [f"seed {seed}"]
        self.agent = JournalAgent(node, f"twins-{uuid.uuid4().hex[:8]}")
        task = {"id": str(uuid.uuid4()), "task_type": self.agent.name, "retry": {"max_attempts": 3, "backoff_ms": 1}}
        assert self.agent.ask("POST", "/tasks/distributed", task).status in (200, 201, 202)
        self.memory = MemoryTask(time.time, str(task["id"]))
        self.store, self.path = self.memory.store, f"/tasks/{task['id']}"
        self.is_old = seed % 4 == 0
        """If true, the first requests use the format of commit b6dcb7e."""
        self.epoch = self.sequence = 0

    # ---- comparing --------------------------------------------------------------------------------

    def send(self, route: str, body: Any, real_query: str = "", query: Mapping[str, Any] | None = None) -> None:
        self.log.append(f"POST {route}{real_query} {body}")
        is_from_attempt = route.startswith("steps")
        real = self.agent.ask(
            "POST", f"{self.path}/{route}{real_query}", self.as_attempt(body, self.epoch) if is_from_attempt else body
        )
        try:
            body = self.as_attempt(body, self.store.epoch) if is_from_attempt else body
            response = self.memory.request("POST", f"{self.path}/{route}", body, query)
        except ProblemError as refusal:
            assert (real.status, real.body.get("code")) == (refusal.status, refusal.code)
        else:
            assert real.status < 300, real.body
            assert picked(response, RESPONSE_FIELDS) == picked(real.body, RESPONSE_FIELDS)

    def as_attempt(self, body: Mapping[str, Any], epoch: int) -> dict[str, Any]:
        return {"agent_id": self.agent.name, "epoch": epoch, **body}

    def real_page(self) -> Any:
        return self.agent.ask("GET", f"{self.path}/steps").body

    def real_task(self) -> Any:
        return self.agent.ask("GET", f"/tasks/distributed/{self.memory.task_id}").body

    def compare(self) -> None:
        self.memory.advance()
        if self.memory.status == "ready":
            real, own = self.agent.take(self.memory.task_id), self.memory.assign()
            assert picked(own, ("cancel_requested", "checkpoint")) == picked(real, ("cancel_requested", "checkpoint"))
            self.epoch, self.sequence = real["epoch"], 0
        for own_row, real_row in zip_longest(summary_of_page(self.store.page()), summary_of_page(self.real_page())):
            assert own_row == real_row
        assert summary_of_task(self.memory.shown()) == summary_of_task(self.real_task())

    # ---- requests ---------------------------------------------------------------------------------

    def play(self) -> None:
        for number in range(REQUESTS):
            self.compare()
            self.agent.beat()
            self.is_old &= number < REQUESTS // 3
            from_outside = [self.answer, self.signal, self.end_child, self.end_child] * (1 + (not self.is_old))
            if self.memory.status in ENDED:
                choices = [self.retry]
            elif self.memory.status in SUSPENDED:
                choices = [*from_outside * 3, self.cancel]
            elif self.memory.status == "cancelling":
                choices = [self.record, self.call, self.fail]
            else:
                choices = [
                    *[self.record] * 16,
                    *[self.call] * 3,
                    *[self.suspend] * 3,
                    self.fail,
                    self.fail,
                    self.forget,
                    *from_outside,
                ]
            self.chance.choice(choices)()
        self.compare()

    def entry(self, kind: str) -> dict[str, Any]:
        entry: dict[str, Any] = {"name": kind, "key": self.chance.choice(["", "a"]), "n": self.chance.randrange(2)}
        if not self.is_old:
            seen = [row["order"] for row in self.store.rows.values() if "order" in row]
            entry |= {"kind": kind, "called_after": self.chance.choice([0, *seen]), "notes": {"at": len(self.log)}}
            if kind in ("step", "question") and entry["key"]:
                entry["parent"] = {"name": "step", "key": "", "n": 0}
        return entry

    def one_record(self) -> dict[str, Any]:
        kind = self.chance.choice(["step", "effect"] if self.is_old else list(STATUSES))
        entry = self.entry(kind)
        statuses = [status for status in STATUSES[kind] if status != "open"] if self.is_old else [*STATUSES[kind] * 2, *MARKS]
        status = self.chance.choice(statuses)
        if status in ("reopen", "reopen_at_retry", "abandoned"):
            entry = picked(entry, ("name", "key", "n"))
        question = {"name": "mail", "signal": "mail"} if kind == "signal" else {"name": "q", "prompt": f"{len(self.log)}?"}
        fields: dict[str, dict[str, Any]] = {
            "completed": {"result": len(self.log)} | ({} if self.is_old else {"advances": self.chance.random() < 0.3}),
            "failed": {"error": {"code": "down", "message": "it is down"} | ({} if self.is_old else {"details": [1]})},
            "sleeping": {"sleep_ms": 3_600_000},
            "asked": {"question": question},
            "cancel": {"cancelled_after": self.chance.randint(0, self.store.last_number)},
        }
        return {**entry, "status": status, **fields.get(status, {})}

    def record(self) -> None:
        body: dict[str, Any] = {"generation": self.store.generation}
        body["steps"] = [self.one_record() for _ in range(self.chance.choice([1, 1, 2, 3]))]
        if not self.is_old:
            self.sequence += 1
            body["sequence"] = self.sequence
            if self.chance.random() < 0.2:
                body |= {"notes": {"at": len(self.log)}, "warnings": [{"code": "odd", "message": self.chance.choice("ab")}]}
        for _ in range(self.chance.choice([1, 1, 1, 2])):
            self.send("steps", body)

    def call(self) -> None:
        task = {"task_type": self.agent.name, "retry": {"max_attempts": 1}}
        self.send("steps/call", {"generation": self.store.generation, "calls": [{**self.entry("child"), "task": task}]})

    def end_child(self) -> None:
        if not self.store.open_calls:
            return
        entry = self.chance.choice(list(self.store.open_calls))
        child_id = next(row["child_id"] for row in self.real_page()["items"] if entry_id(row) == entry)
        attempt, error = self.as_attempt({}, self.agent.take(child_id)["epoch"]), {"code": "down", "message": "it is down"}
        self.log.append(f"the child {entry} ends")
        if self.chance.random() < 0.5:
            assert self.agent.ask("POST", f"/tasks/{child_id}/complete", {**attempt, "result": 7}).status == 200
            self.store.end_call(entry, {"status": "completed", "result": 7})
        else:
            failure = {**attempt, "error": {**error, "retryable": False}}
            assert self.agent.ask("POST", f"/tasks/{child_id}/fail", failure).status == 200
            self.store.end_call(entry, {"status": "failed", "error": error})

    def suspend(self) -> None:
        body = {"calls_ended": self.store.calls_ended + self.chance.choice([0, 1, 1, 2])} if self.store.open_calls else {}
        if not self.is_old:
            body["seen_number"] = max(0, self.store.last_number - self.chance.choice([0, 0, 0, 2]))
            body |= {"until_cluster_us": FAR_US} if self.chance.random() < 0.3 else {}
        self.send("steps/await", body)

    def forget(self) -> None:
        self.send("steps/forget", {"generation": self.store.generation, "checkpoint": len(self.log)})

    def answer(self) -> None:
        questions = self.memory.open_questions
        if questions and self.chance.random() < 0.5:
            position = self.chance.randrange(len(questions))
            real_id = self.real_task()["questions"][position]["id"]
            self.send("input", len(self.log), f"?question={real_id}", {"question": questions[position]["id"]})
        elif not self.is_old:
            self.send("input", len(self.log))

    def signal(self) -> None:
        if not self.is_old:
            self.send("signals/mail", len(self.log))

    def cancel(self) -> None:
        self.send("cancel", {})

    def fail(self) -> None:
        error = {"code": "down", "retryable": self.store.failures < 2 and self.chance.random() < 0.4}
        self.log.append(f"the attempt fails with {error}")
        assert self.agent.ask("POST", f"{self.path}/fail", self.as_attempt({"error": error}, self.epoch)).status == 200
        self.memory.fail(error)

    def retry(self) -> None:
        numbers = [row["number"] for row in self.store.shown_rows]
        has_start = numbers and not self.is_old and self.chance.random() < 0.4
        self.send("retry", {"from_step": self.chance.choice(numbers)} if has_start else {})


def picked(shown: Mapping[str, Any], fields: tuple[str, ...]) -> dict[str, Any]:
    return {field: shown[field] for field in fields if shown.get(field) is not None}


def summary_of_page(page: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Returns a page of the journal without times, ids and epochs, which may differ between the node and the in-memory task."""
    rows = [
        {**picked(row, ROW_FIELDS), "prompt": row.get("question", {}).get("prompt") or None, "has_child": "child_id" in row}
        for row in page["items"]
    ]
    return [*rows, picked(page, PAGE_FIELDS)]


def summary_of_task(task: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "status": {"assigned": "running", "cancelling": "running"}.get(task["status"], task["status"]),
        "questions": [question.get("prompt") or question["signal"] for question in task.get("questions", ())],
        "waits_for": (task.get("waits_for") or {}).get("name"),
        "warnings": [warning for warning in task.get("warnings", ()) if warning["code"] == "odd"],
    }


@pytest.mark.parametrize("seed", range(int(os.environ.get("TASKQUORUM_REPLAY_SEQUENCES", "8"))))
@pytest.mark.slow_cases
def test_the_journal_in_memory_responds_like_a_node(node: Node, seed: int) -> None:
    twins = Twins(node, seed)
    try:
        twins.play()
    finally:
        print(*twins.log, sep="\n")
