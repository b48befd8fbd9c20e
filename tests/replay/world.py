"""Simulates everything outside the agent during one run: the task in the cluster, child tasks, people and services."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from taskquorum.testing.memory_task import ENDED, MemoryTask
from taskquorum.testing.step_store import EntryId
from tests.replay.interpreter import LOOP_ROUNDS, ServiceDown
from tests.replay.lock_service import LockService
from tests.replay.programs import Program

START_S: Final = 1_000.0
TASK_ID: Final = "00000000-0000-7000-8000-000000000000"
TASK_PATH: Final = f"/tasks/{TASK_ID}"
CHILD_ERROR: Final = "child_is_down"


def fails(kind: str, has_failed: bool) -> bool:
    """Returns True if a call of this kind fails, given whether the same call has failed before."""
    return kind == "bad" or (kind in ("flaky", "flaky_effect", "retried") and not has_failed)


class World:
    """The state that survives agent crashes. It has no event loop, so `catch_up` applies each due event at its scheduled time."""

    def __init__(self, program: Program) -> None:
        self.now = START_S
        self.chance = random.Random(program.seed)
        self.task = MemoryTask(self.time, TASK_ID)
        self.task.store.places["model"] = 1 + program.seed % 2
        self.task.store.max_attempts = 1 if "manual-retries" in program.features else 3
        self.locks = LockService()
        self.done: Counter[str] = Counter()
        """Number of times that each call has affected the outside world."""
        self.unrecorded: Counter[str] = Counter()
        """Steps that have run but whose results are not in the journal yet."""
        self.excused: Counter[str] = Counter()
        """Steps that were not yet recorded when an agent died. Only these steps may run a second time."""
        self.decisions: Counter[str] = Counter()
        """Number of times that `verify` or a person was asked about each effect."""
        self.violations: list[str] = []
        """Violations of guarantees that are not visible in the result or the effects."""
        self._failed_once: set[str] = set()
        self._sleeps_begun: dict[str, float] = {}
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._events_made = 0
        self._children: dict[EntryId, object] = {}
        self._questions_seen: list[Mapping[str, Any]] = []
        for node in program.root.walk():
            for number in range(1, LOOP_ROUNDS + 1) if node.kind == "signal" else ():
                self._after(2 * node.seconds * number, partial(self.task.store.send_signal, f"signal-{node.name}", number))

    def time(self) -> float:
        return self.now

    # ---- services ---------------------------------------------------------------------------------

    def act(self, kind: str, label: str) -> str:
        """Applies a step or an effect to the outside world, or raises ServiceDown if the call fails."""
        if fails(kind, has_failed=label in self._failed_once):
            self._failed_once.add(label)
            raise ServiceDown(label)
        self.done[label] += 1
        if kind not in ("effect", "flaky_effect"):
            self.unrecorded[label] += 1
        return label

    def begin_sleep(self, label: str, now: float) -> None:
        self._sleeps_begun.setdefault(label, now)

    def end_sleep(self, label: str, seconds: float, now: float) -> None:
        if (slept := now - self._sleeps_begun[label]) < seconds - 0.01:
            self.violations.append(f"the sleep {label} of {seconds} s ended after {slept:.3f} s")

    def lose_agent(self, now: float) -> None:
        """Simulates the death of the agent at time `now`. The cluster notices it a little later."""
        self.catch_up(now)
        self.excused += self.unrecorded
        self.unrecorded.clear()
        if self.task.status == "running":
            self.locks.end_attempt(is_suspended=False)
        self.task.lose()
        self.catch_up(now + self.chance.choice([0.1, 8.0]))

    # ---- the cluster ------------------------------------------------------------------------------

    def request(self, method: str, path: str, body: Any, query: Mapping[str, str]) -> Any:
        epoch = self.task.store.epoch
        if path.startswith("/locks/"):
            return self.locks.request(path, body, epoch if self.task.status in ("running", "cancelling") else None)
        response = self.task.request(method, path, body, query)
        if self.task.store.epoch != epoch:
            self.locks.end_attempt(is_suspended=True)
        if body is not None:
            for record in body.get("steps", ()):
                if isinstance(result := record.get("result"), str) and self.unrecorded[result]:
                    self.unrecorded[result] -= 1
            self._start_children()
            self._show_questions()
        return response

    def next_event(self) -> float | None:
        due = self.task.next_due()
        return due if not self._events else self._events[0][0] if due is None else min(due, self._events[0][0])

    def catch_up(self, now: float) -> None:
        while self.task.status not in ENDED and (due := self.next_event()) is not None and due <= now:
            self.now = max(self.now, due)
            if self._events and self._events[0][0] <= due:
                heapq.heappop(self._events)[2]()
            self.task.advance()
        self.now = max(self.now, now)

    def retry(self) -> None:
        """Simulates an operator retrying the failed task. Its child tasks were stopped when it failed, so they run again."""
        for child in self.task.store.open_calls.values():
            self.done[child["task_data"]["label"]] -= 1
        for row in self.task.store.rows.values():
            if "child_id" in row and row["status"] == "failed":
                self.excused[row["error"]["message"]] += 1
        self._children.clear()
        self.locks.free_all()
        self.task.request("POST", f"{TASK_PATH}/retry")

    def _after(self, seconds: float, event: Callable[[], None]) -> None:
        self._events_made += 1
        heapq.heappush(self._events, (self.now + seconds, self._events_made, event))

    def _start_children(self) -> None:
        for entry, child in self.task.store.open_calls.items():
            if self._children.get(entry) is not child:
                self._children[entry] = child
                self.done[child["task_data"]["label"]] += 1
                self._after(child["task_data"]["seconds"], partial(self._end_child, entry, child))

    def _end_child(self, entry: EntryId, child: Mapping[str, Any]) -> None:
        label = child["task_data"]["label"]
        if self.task.store.open_calls.get(entry) is not child:
            return
        if child["task_data"]["fails"]:
            self.task.store.end_call(entry, {"status": "failed", "error": {"code": CHILD_ERROR, "message": label}})
        else:
            self.task.store.end_call(entry, {"status": "completed", "result": label})

    def _show_questions(self) -> None:
        for question in self.task.open_questions:
            if question.get("prompt") and not any(question is seen for seen in self._questions_seen):
                self._questions_seen.append(question)
                if question.get("name", "").startswith("effect "):
                    self.decisions[question["prompt"].partition("\n")[0]] += 1
                self._after(self.chance.choice([0.5, 3.0]), partial(self._answer, question))

    def _answer(self, question: Mapping[str, Any]) -> None:
        """Answers a question with its own prompt, so that an answer delivered to the wrong question is visible in the result."""
        if any(question is still_open for still_open in self.task.open_questions):
            is_done = is_about_setup(question)
            self.done[question["prompt"]] += not is_done
            self.task.request("POST", f"{TASK_PATH}/input", is_done or question["prompt"], {"question": question.get("id")})


def is_about_setup(question: Mapping[str, Any]) -> bool:
    """Returns whether the question asks if the `setup` effect has happened.

    The SDK asks that only after a checkpoint, when the effect has already run, so the right answer is always yes.
    """
    return "the effect 'setup'" in question["prompt"]
