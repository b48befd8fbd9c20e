"""Runs task functions on one real node, skips their sleeps and answers their questions."""

import contextlib
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from typing import Any

import pytest

from taskquorum import Agent, ConflictError, NotFoundError, Task, TaskState
from taskquorum.testing import LocalCluster
from tests.support.cluster import LONG_LEASE_S
from tests.support.waiting import POLL_S, TIMEOUT_S

Answers = Callable[[str], Any] | Mapping[str, Any] | None

HOUR = 3_600
"""A sleep of this length suspends the task, so the function is replayed after it."""
SKIPPED_FROM_S = 2.0


def warning_codes(task: TaskState) -> set[str]:
    return {warning["code"] for warning in task.raw.get("warnings", ())}


def result_of(task: TaskState) -> Any:
    """Asserts that a task completed without warnings, and returns its result."""
    assert task.succeeded, (task.status, task.error)
    assert not task.raw.get("warnings"), task.raw["warnings"]
    return task.result


def assert_failed(task: TaskState, code: str, *words: str) -> None:
    assert task.status == "failed" and task.error is not None, (task.status, task.result)
    assert task.error["code"] == code, task.error
    assert all(word in task.error["message"] for word in words), task.error


def assert_warned(task: TaskState, code: str, *words: str) -> None:
    messages = [warning["message"] for warning in task.warnings if warning["code"] == code]
    assert any(all(word in message for word in words) for message in messages), task.warnings


def _sleeps_long(task: TaskState) -> bool:
    """Returns whether the task sleeps long enough for a time skip to be safe.

    A backoff or a short sleep may finish before the skip arrives. The skip would then expire the next attempt as unclaimed.
    """
    until = task.raw.get("steps", {}).get("sleeps_until")
    return until is not None and datetime.fromisoformat(until).timestamp() > time.time() + SKIPPED_FROM_S


class Site:
    """The agents and tasks of one test. Their task types have a prefix, so that tests do not take each other's tasks."""

    def __init__(self, cluster: LocalCluster, *, is_strict: bool) -> None:
        self.cluster, self.client, self.is_strict = cluster, cluster.client, is_strict
        self.prefix = uuid.uuid4().hex[:8] + "-"
        self.asked: list[str] = []
        """The prompts that `finish` has answered."""
        self._agents: list[Agent] = []
        self._task_ids: list[str] = []

    def serve(self, *functions: Callable[..., Any], slots: int = 4, **options: Any) -> Agent:
        agent = Agent(self.cluster.url, slots=slots, **options, **({} if self.is_strict else {"strict_replay": False}))
        for function in functions:
            agent.add(self.prefix + function.__name__, function)
        self.cluster.start_agent(agent)
        self._agents.append(agent)
        return agent

    def stop_agents(self) -> None:
        while self._agents:
            self.cluster.stop_agent(self._agents.pop())

    def task(self, function: Callable[..., Any], data: Any = None, **options: Any) -> Task:
        return Task(self.prefix + function.__name__, data, **{"retry": {"max_attempts": 3, "backoff_ms": 1}, **options})

    def submit(self, function: Callable[..., Any], data: Any = None, **options: Any) -> str:
        """Submits a task and returns its id. Starts an agent for the function unless the test has already started one."""
        if not self._agents:
            self.serve(function)
        self._task_ids.append(self.client.submit(self.task(function, data, **options)).id)
        return self._task_ids[-1]

    def run(self, function: Callable[..., Any], data: Any = None, *, answers: Answers = None, **options: Any) -> TaskState:
        return self.finish(self.submit(function, data, **options), answers)

    def reach(self, task_id: str, status: str) -> TaskState:
        return self.cluster.wait_for(task_id, status, timeout_s=TIMEOUT_S)

    def finish(self, task_id: str, answers: Answers = None, patience_s: float = TIMEOUT_S) -> TaskState:
        """Waits until the task finishes, skipping its long sleeps. `answers` provides the answer to each prompt."""
        deadline = time.monotonic() + patience_s
        while not (task := self.client.get(task_id)).ended:
            assert time.monotonic() < deadline, f"the task is still {task.status}: {self.client.steps(task_id)[-5:]}"
            if task.status == "delayed" and _sleeps_long(task):
                self.cluster.skip_time(HOUR)
            elif task.status == "input_required" and answers is not None:
                self.asked.append(prompt := task["waits_for"]["prompt"])
                answer = answers(prompt) if callable(answers) else answers[prompt]
                self.client.give_input(task_id, answer, question=task["waits_for"].get("id"))
            else:
                time.sleep(POLL_S)
        return task

    def number_of(self, task_id: str, name: str, n: int = 0) -> int:
        """Returns a step's number, as `from_step` expects it."""
        return next(step["number"] for step in self.client.steps(task_id) if (step["name"], step["n"]) == (name, n))

    def budget(self, tokens: int = 1_000_000) -> dict[str, Any]:
        """Creates a budget, and returns the options of a task that draws on it."""
        self.client.put_budget(self.prefix + "budget", {"tokens": tokens})
        return {"budget": self.prefix + "budget", "cost_estimate": {"tokens": 1}}

    def tokens_spent(self) -> int:
        return int(self.client.budget(self.prefix + "budget")["units"]["tokens"]["spent"])

    def close(self) -> None:
        for task_id in self._task_ids:
            with contextlib.suppress(ConflictError, NotFoundError):  # The task has finished or has been deleted.
                self.client.cancel(task_id, kill=True)
        self.stop_agents()


@pytest.fixture(scope="module")
def local_node() -> Iterator[LocalCluster]:
    with LocalCluster(lease_s=LONG_LEASE_S) as cluster:
        yield cluster


@pytest.fixture
def site(local_node: LocalCluster, request: pytest.FixtureRequest) -> Iterator[Site]:
    """Provides a `Site`. Its agents use the default replay mode, unless the test has one of the marks below."""
    made = Site(local_node, is_strict=getattr(request, "param", "default") == "default")
    yield made
    made.close()


in_both_modes = pytest.mark.parametrize("site", ["default", "lenient"], indirect=True)
leniently = pytest.mark.parametrize("site", ["lenient"], indirect=True)


def flaky(failures, result="ok"):
    """Returns a function that raises OSError on its first `failures` calls, and counts all calls in its attribute `calls`."""

    def call(*arguments):
        call.calls += 1
        if call.calls <= failures:
            raise OSError(f"failure {call.calls}")
        return result

    call.calls = 0
    return call
