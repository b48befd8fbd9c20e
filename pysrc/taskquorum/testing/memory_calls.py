"""One attempt in a `TaskEnvironment`: the real `Context`, whose requests and reports stay in memory."""

from __future__ import annotations

import asyncio
import math
import threading
from collections import Counter
from collections.abc import Coroutine, Mapping
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, TypeVar, cast

from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import BudgetExhausted, LeaseLost
from taskquorum.agent.steps.history import HistoryCache
from taskquorum.agent.steps.journal import StepJournal
from taskquorum.agent.steps.plans import new_future, running_loop
from taskquorum.client.locks import Hold, Lock
from taskquorum.client.task import Submitted
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import decode, encode
from taskquorum.common.lease import Key, Lease, LeaseState
from taskquorum.common.offloading import BlobAccess
from taskquorum.errors import ConflictError

if TYPE_CHECKING:
    from taskquorum.agent.attempt_calls import Calls
    from taskquorum.client.transport import Link
    from taskquorum.testing.environment import TaskEnvironment

T = TypeVar("T")


class Killed(BaseException):
    """Unwinds a function whose agent has crashed. No Exception, so that the function does not go on."""


class MemoryCalls:
    """What `Calls` is to an agent's attempt; for any thread."""

    def __init__(
        self, task: TaskEnvironment, assignment: Mapping[str, Any], loop: asyncio.AbstractEventLoop, suspends: bool
    ) -> None:
        """Without `suspends`, sleeps and children end inside the attempt."""
        self.crash_after: str | None = None
        self.crash_during: str | None = None
        self.has_crashed = False
        self.loop, self.task, self._suspends = loop, task, suspends
        self._reserved: Counter[str] = Counter()
        self._lock = threading.Lock()
        self._is_over = False
        self.context = Context(assignment, as_json(task.inputs, "inputs"), _EndlessLease(), self._report, cast("Calls", self))

    def end(self) -> None:
        """What the function does from now on has no effect."""
        self._is_over = True
        self.context.journal.close()
        self.context.lose("the attempt is over")

    def crash(self) -> Killed:
        self.has_crashed = True
        self.end()
        return Killed()

    def _report(self) -> None:
        with self._lock:
            if (report := self.context.journal.take()) is None:
                return
            self.task.logs += [line["text"] for line in report.log]
            if report.progress is not None:
                self.task.progress.append((report.progress, report.message))
            if report.checkpoint is not None:
                self.task.checkpoint = decode(report.checkpoint)
        report.settle()

    def emit(self, key: Key, text: str) -> None:
        if not self._is_over:
            self.task.output.append(text)

    def read(self, tenant: str, key: str) -> Future[tuple[Any, int]]:
        return _done((as_json(self.task.keys[key], "key"), 1) if key in self.task.keys else (None, 0))

    def blobs(self, tenant: str) -> BlobAccess:
        return self.task.root.blobs

    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(work, self.loop)

    def expand(self, key: Key, body: dict[str, Any], blobs: BlobAccess) -> Future[Submitted]:
        self.context.check_held()
        tasks = as_json(body["tasks"], "task")
        self.task.expanded += tasks
        return _done(Submitted(key[0], 1, tasks={task["name"]: task.get("id", uuid7()) for task in tasks if "name" in task}))

    def spend(self, key: Key, cost: dict[str, int]) -> Future[None]:
        with self._lock:
            if (exhausted := self._exhausted(cost)) is None:
                self._reserved.update(cost)
        return _done(None, exhausted)

    def _exhausted(self, wanted: Mapping[str, int]) -> BudgetExhausted | None:
        spent, unspent = self.task.root.cost, self._reserved - Counter(self.context.cost)
        for unit, limit in self.task.budget.items():
            left = limit - spent.get(unit, 0) - unspent[unit]
            if wanted.get(unit, 0) > max(0, left):
                return BudgetExhausted(f"{wanted[unit]} {unit} are needed, {max(0, left)} are left")
        return None

    def lock(self, name: str, body: dict[str, Any], tenant: str | None, timeout_s: float | None) -> Lock:
        return Lock(_MemoryHold(cast("Link", self), name, body, tenant=tenant, ttl_s=None, timeout_s=timeout_s), self._run)

    def clean_up(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """All that a `Lock` needs of its link."""
        return asyncio.create_task(work)

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        if running_loop() is not None:
            work.close()
            raise RuntimeError("use `async with` in an async function")
        return self.start(work).result()

    def step_journal(self, key: Key) -> StepJournal:
        return _CrashingJournal(self, key, self.task.histories if self._suspends else HistoryCache())

    def count_cost(self, cost: Mapping[str, int]) -> None:
        with self._lock:
            self.task.settled_cost.update(cost)

    async def request(self, method: str, path: str, body: bytes | None, query: Mapping[str, str]) -> Any:
        """A request below `/tasks/{id}/steps`."""
        store, epoch = self.task.store, self.context.fence
        if self._is_over:
            raise LeaseLost("the attempt is over")
        if body is None:
            return store.page(int(query["after"]))
        fields, call = decode(body), path.rpartition("/")[2]
        if call == "steps":
            return store.answer(store.record(fields["steps"], epoch, self._suspends))
        if call == "call":
            store.call(fields["calls"], epoch)
            if not self._suspends:
                await self.task.end_children()
            return store.answer(replayed=not self._suspends)
        if call == "forget":
            self.task.forget_steps(fields["checkpoint"])
        elif call != "begin":
            raise NotImplementedError(f"{method} {path} needs a cluster")
        elif (exhausted := self._exhausted(fields["estimate"])) is not None:
            raise exhausted
        return store.answer()


class _CrashingJournal(StepJournal):
    """Ends the attempt just before or just after the record of a step."""

    def __init__(self, calls: MemoryCalls, key: Key, cache: HistoryCache) -> None:
        super().__init__(calls.request, calls.loop, "test", key, cache)
        self._calls = calls

    def record(self, step: Mapping[str, Any]) -> Future[Mapping[str, Any]]:
        calls, is_outcome = self._calls, step["status"] not in ("begun", "abandoned")
        calls.count_cost(step.get("cost", {}))  # It was paid, whether the record arrives or not.
        if is_outcome and step["name"] == calls.crash_during:
            return _done({}, calls.crash())
        recorded = super().record(step)
        if not is_outcome or step["name"] != calls.crash_after:
            return recorded
        killed = new_future()
        recorded.add_done_callback(lambda _: killed.set_exception(calls.crash()))
        return killed


class _MemoryHold(Hold):
    @property
    def remaining_s(self) -> float:
        return math.inf if self.token else 0.0

    async def acquire(self) -> None:
        calls = cast(MemoryCalls, self.link)
        calls.context.check_held()
        if self.name in calls.task.held_locks:
            raise ConflictError(f"another owner has the lock {self.name!r}", code="lock_held")
        calls.task.locks.append(self.name)
        self.token = len(calls.task.locks)

    async def release(self) -> None:
        self.token = 0


class _EndlessLease(Lease):
    def state(self, key: Key, now: float) -> LeaseState:
        return LeaseState.HELD

    def remaining_s(self, now: float) -> float:
        return math.inf


def as_json(value: Any, what: str) -> Any:
    """What is left of a value that has passed through the cluster."""
    return decode(encode(value, what))


def _done(value: T, error: BaseException | None = None) -> Future[T]:
    done = new_future()
    if error is None:
        done.set_result(value)
    else:
        done.set_exception(error)
    return done
