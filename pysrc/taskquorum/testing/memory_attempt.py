"""Runs one attempt in a `TaskEnvironment`. It uses the real `Context` and replay engine, but handles requests in memory."""

from __future__ import annotations

import asyncio
import math
import threading
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Mapping
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar, cast

from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import BudgetExhausted, Suspended, TaskFailed
from taskquorum.agent.replay.call import THREAD
from taskquorum.agent.replay.history import HistoryCache, StepId
from taskquorum.agent.replay.ledger import Life, Phase
from taskquorum.agent.runtime.callers import call_on, running_loop
from taskquorum.client.locks import Hold, Lock
from taskquorum.client.plans import FAULTS_MAX
from taskquorum.client.task import Submitted
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import decode, encode
from taskquorum.common.lease import Key, Lease, LeaseState
from taskquorum.common.money import format_amount
from taskquorum.common.offloading import BlobAccess
from taskquorum.common.output import Event
from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, SAFE_DEFAULTS_VERSION
from taskquorum.common.wrapped_floats import unwrapped
from taskquorum.errors import ConflictError, NotFoundError, ProblemError, StaleEpochError
from taskquorum.testing import memory_session
from taskquorum.testing.clock import Clock
from taskquorum.testing.graph_run import Ended, faults_of
from taskquorum.testing.interference import Interference
from taskquorum.testing.roles import TestedTask
from taskquorum.testing.step_store import WAITING, EntryId, entry_id

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState
    from taskquorum.client.transport import Link

T = TypeVar("T")

THREADS_QUIET_S: Final = 0.02
"""Seconds without a new durable call after which a task's own threads are assumed to be waiting, so time can be skipped.

A delay is needed because the test environment cannot see whether a thread is still working.
"""
BACKOFF_TURNS: Final = 50
"""Number of event loop iterations to yield after skipping a step's retry delay.

This gives a timeout that expired during the skipped time the chance to cancel the step.
"""


class _Task(TestedTask, Protocol):
    """A `SimulatedTask`, as its attempt sees it."""

    clock: Clock
    interference: Interference
    on_request: Callable[[], None]
    settled_cost: Counter[str]
    sleeps: list[float]
    members: dict[str, Ended]

    def limits(self) -> Iterator[tuple[TestedTask, str, Mapping[str, int]]]: ...


class MemoryAttempt:
    """Replaces `AgentRequests` in memory. The methods that `Context` uses are thread-safe, and the rest must run on `loop`."""

    agent_id = "test"

    def __init__(
        self, task: _Task, assignment: Mapping[str, Any], loop: asyncio.AbstractEventLoop, histories: HistoryCache | None
    ) -> None:
        self.loop = loop
        self.histories = histories
        self.task = task
        self.environment = task.environment
        self.crashed = ""
        """Describes where the attempt crashed. Empty if it has not crashed."""
        self.is_over = False
        self._reserved: Counter[str] = Counter()
        self._granted: dict[EntryId, Mapping[str, int]] = {}
        """The reservations of the running steps that have a ceiling."""
        self._estimates: dict[EntryId, Mapping[str, int]] = {}
        """The estimates of all running steps."""
        self._lock = threading.Lock()
        inputs = as_json(self.environment.inputs, "inputs")
        strict = self.environment.fail_on_warnings or self.environment.strict_replay
        self.machine_version = SAFE_DEFAULTS_VERSION
        self.has_stream = False
        self.steps = None
        self.context = Context(assignment, inputs, _EndlessLease(), self._report, self, strict)
        self.state = self.context._state
        self.state.fails_on_warnings = self.environment.fail_on_warnings
        self.state.checks_replay = self.environment.check_replay
        self.state.has_maps = False
        self.state.pause = self._skip_backoff

    # ---- ending the attempt -----------------------------------------------------------------------

    def end(self) -> None:
        """Finishes the attempt. Anything that the function does afterwards has no effect."""
        self.is_over = True
        while self._estimates:
            self._charge_estimate(self._estimates.popitem()[1], {})
        self.state.progress.close()
        self.state.lose("the attempt has finished")

    def crash(self, where: str) -> None:
        """Stops the function as abruptly as possible without killing the process."""
        self.crashed = where
        replay = self.state.ensure_replay()
        replay.end(Suspended({"await": {}}))  # Suspended is not an `Exception`, so the function's `except` blocks do not run.
        self.end()
        for task in (*(call.task for call in replay.ledger.running), self.state.root):
            if task is not None:
                task.cancel()

    def raise_in_waits(self, error: BaseException, kinds: tuple[str, ...] = ("sleep", "child", "question", "signal")) -> None:
        """Raises the error in the calls of these kinds that the function is waiting for."""
        replay = self.state.ensure_replay()
        for call in [call for call in replay.ledger.pending if call.kind in kinds and not call.is_time_limit]:
            replay.deliver_unrecorded(call, error)

    # ---- waiting without a suspension -------------------------------------------------------------

    @property
    def is_busy(self) -> bool:
        """Whether the function has a durable call in progress."""
        replay = self.state.replay
        return not self.is_over and replay is not None and (bool(replay.ledger.pending) or replay.journal.is_busy)

    @property
    def is_resting(self) -> bool:
        """Whether the function is waiting for a sleep, a child task or an answer, but has not been suspended yet."""
        replay = self.state.replay
        if replay is None or replay.ledger.life is not Life.ACTIVE or replay.journal.is_busy or replay.pace.is_settling:
            return False
        awaited = [replay.history.entries.get(call.id) for call in replay.ledger.pending if call.id and not call.is_time_limit]
        return any(entry is not None and entry.status in WAITING for entry in awaited)

    @property
    def needs_real_time(self) -> bool:
        """Whether a waiting function also has other work in progress, so that skipping time could change which branch wins a
        race.
        """
        replay = self.state.ensure_replay()
        entries = replay.history.entries
        if any(call.id in entries and entries[call.id].has_outcome for call in replay.ledger.pending if call.id):
            return True  # The function is about to get an outcome.
        if replay.ledger.is_working or any(one.patience_s or one.expires_at for _, one in replay.pace.blocked_branches()):
            return True
        return (
            any(call.branch == THREAD for call in replay.ledger.pending)
            and self.loop.time() < replay.ledger.moved_at + THREADS_QUIET_S
        )

    def awaited_rows(self) -> list[Mapping[str, Any]]:
        """The entries that the function is waiting for."""
        rows = self.task.memory.store.rows
        return [rows[call.id] for call in self.state.ensure_replay().ledger.pending if call.id is not None and call.id in rows]

    def refresh(self) -> None:
        """Makes the replay engine read new outcomes and the current time. Thread-safe."""
        if self.state.replay is not None and self.state.replay.ledger.phase is not Phase.LOADING and not self.is_over:
            call_on(self.loop, self.state.replay.journal.refresh)

    async def _skip_backoff(self, seconds: float) -> None:
        until = self.task.clock() + seconds
        await asyncio.sleep(0)  # Yield first, so that steps that fail together have overlapping backoffs.
        self.task.clock.skip_to(until)
        self.refresh()
        for _ in range(BACKOFF_TURNS):
            await asyncio.sleep(0)

    # ---- what Context needs -----------------------------------------------------------------------

    def send_output(self, key: Key) -> None:
        """Output is never held back here."""

    def has_free_slot(self) -> bool:
        return True

    async def request(self, method: str, path: str, body: bytes | None, query: Mapping[str, str], min_revision: int = 0) -> Any:
        """Handles a request whose path starts with `/tasks/{id}/steps`, `/tasks/distributed`, `/sessions` or `/task-types`."""
        if self.is_over:
            raise StaleEpochError(
                "the attempt has already finished. Do not use ctx after the task function has returned or crashed."
            )
        if path == "/task-types":
            return {"items": as_json(self.environment.task_types, "task types"), "any_type_agents": 0}
        if path.startswith("/sessions/"):
            history = self.environment._history
            is_recorded_range = "before" in query and "last" not in query
            if is_recorded_range and history is not None and (history.session_items or history.missing):
                return memory_session.read_exported(history.session_items, query)
            if self.environment.session is None:
                reason = "the history has no record of this read. Pass session=MemorySession(...) to from_history."
                raise TaskFailed("no_session", reason, retryable=False)
            return memory_session.read(self.environment.session, query)
        if path.startswith("/tasks/distributed/"):
            return self._member(path.removeprefix("/tasks/distributed/"))
        self.task.on_request()
        if body is None:
            return self.task.memory.request(method, path, None, query)
        fields = decode(body)
        if path.endswith("/begin"):
            return self._begin(path, fields)
        if path.endswith("/graph"):
            if len(body) > BATCH_BODY_BYTES_MAX:
                detail = f"the request has {len(body)} bytes, but the limit is {BATCH_BODY_BYTES_MAX} bytes. Send less data."
                raise ProblemError(detail, status=413, code="body_too_large")
            return self._call_graph(path, fields)
        return self._write(path, fields)

    def _member(self, task_id: str) -> Any:
        member = self.task.members.get(task_id)
        if member is None or member.work is None:
            raise NotFoundError(f"the task {task_id} is not in a graph that this task has awaited. Check the id.")
        return as_json({**member.work, "status": "failed" if member.error else "completed", "result": member.result}, "task")

    def _call_graph(self, path: str, fields: dict[str, Any]) -> Any:
        faults = faults_of(fields["call"]["graph"], self.environment.children, self.task.members)[:FAULTS_MAX]
        if not faults:
            return self._write(path, fields)
        record = fields.pop("call")
        del record["graph"]
        error = {"code": "plan_refused", "message": "; ".join(faults), "details": {"faults": faults, "completed": {}}}
        return self._write(path.removesuffix("/graph"), {**fields, "steps": [{**record, "status": "failed", "error": error}]})

    def _begin(self, path: str, fields: dict[str, Any]) -> Any:
        if (exhausted := self._exhausted(fields["estimate"]) or self._overdrawn()) is not None:
            raise exhausted
        wanted = dict(fields.get("ceiling", {}))
        is_held_back = False
        others = sum((Counter(one) for entry, one in self._granted.items() if entry != entry_id(fields)), Counter[str]())
        rooms = [
            (unit, limits[unit] - _spent(owner, unit))
            for owner, _, limits in self.task.limits()
            for unit in wanted.keys() & limits.keys()
        ]
        for unit, room in rooms:
            wanted[unit] = max(min(wanted[unit], room - fields["enclosing"].get(unit, 0)), fields["estimate"][unit])
            is_held_back |= others[unit] > 0 and wanted[unit] + others[unit] > room - fields["enclosing"].get(unit, 0)
        whole = dict(wanted)
        least = fields.get("least_share")
        if least and all(room - others[unit] >= least[unit] for unit, room in rooms):
            is_held_back = False
            for unit, room in rooms:
                part = (room - fields["spared"].get(unit, 0)) // (1 + fields["siblings"])
                wanted[unit] = min(wanted[unit], room - others[unit], max(part, least[unit]))
        if "ceiling" not in fields:
            running = (self._estimates | {entry_id(fields): fields["estimate"]}).values()
            together = {unit: sum(one.get(unit, 0) for one in running) for unit, amount in fields["estimate"].items() if amount}
            is_held_back = self._exhausted(together) is not None
        if is_held_back:
            return {"held_back": "budget", "cluster_us": 0}
        response = self.task.memory.request("POST", path, fields)
        self._granted[entry_id(fields)] = wanted
        self._estimates[entry_id(fields)] = fields["estimate"]
        return response | {"reserved": wanted, "is_share": wanted != whole} if wanted else response

    def _write(self, path: str, fields: dict[str, Any]) -> Any:
        memory = self.task.memory
        interference = self.task.interference
        records = fields.get("steps", [])
        with self._lock:
            for record in records:
                # The cost was incurred even if a crash prevents the record from being written.
                self.task.settled_cost.update(record.get("cost", {}))
                if record["status"] in ("completed", "failed", "abandoned"):
                    self._granted.pop(entry_id(record), None)
                    estimate = self._estimates.pop(entry_id(record), {})
                    if not record.get("retry_after_ms"):  # A call that a rate limit has rejected is free.
                        self._charge_estimate(estimate, record.get("cost", {}))
        is_changed = interference.before_write(self, fields)
        if self.is_over:
            raise StaleEpochError(
                "the attempt has already finished. Do not use ctx after the task function has returned or crashed."
            )
        response = memory.request("POST", path, fields)
        for record in records:
            if (
                record["status"] == "sleeping"
                and not self.state.ensure_replay().ledger.matcher.claims[StepId.from_wire(record)].is_time_limit
            ):
                left_us = memory.store.rows[entry_id(record)]["until_cluster_us"] - response["cluster_us"]
                self.task.sleeps.append(record["sleep_ms"] / 1000 if "sleep_ms" in record else max(0, left_us) / 1e6)
        if path.endswith("/forget"):
            self.environment.checkpoint = unwrapped(memory.checkpoint)
        interference.after_write(self, fields)
        held_back = {"held_back": "budget"} if self._overdrawn() else {}
        return {**response, **held_back, "replayed": response["replayed"] or is_changed}

    def _charge_estimate(self, estimate: Mapping[str, int], reported: Mapping[str, int]) -> None:
        """Charges a step's estimate for each unit that the step has not reported, as the cluster does."""
        for owner in {owner for owner, _, _ in self.task.limits()}:
            owner.charged_estimates.update({unit: amount for unit, amount in estimate.items() if unit not in reported})

    def _report(self) -> None:
        with self._lock:
            if (report := self.state.progress.take()) is None:
                return
            self.environment.logs += [line["text"] for line in report.log]
            if report.progress is not None:
                self.environment.progress.append((report.progress, report.message))
            if report.checkpoint is not None:
                self.environment.checkpoint = unwrapped(decode(report.checkpoint))
        report.settle()

    def emit(self, key: Key, item: str | Event, step: str = "", begins: bool = False) -> None:
        if self.is_over:
            return
        if isinstance(item, str):
            self.environment.output.append(item)
        elif item.type == "custom":
            event = decode(item.data)
            self.environment.custom_events.append((event["kind"], event["value"]))

    def read(self, state: AttemptState, key: str) -> Future[tuple[Any, int]]:
        self.task.interference.before_read(key)
        keys = self.environment.keys
        return _done((as_json(keys[key], "key"), 1) if key in keys else (None, 0))

    def blobs(self, tenant: str) -> BlobAccess:
        return self.environment.blobs

    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(work, self.loop)

    def expand(self, state: AttemptState, body: dict[str, Any]) -> Future[Submitted]:
        self.state.hold.check_held()
        tasks = as_json(body["tasks"], "task")
        self.environment.expanded += tasks
        return _done(
            Submitted(state.key[0], 1, tasks={task["name"]: task.get("id", uuid7()) for task in tasks if "name" in task})
        )

    def spend(self, state: AttemptState, cost: dict[str, int]) -> Future[None]:
        cost = self.task.interference.cost_to_reserve(cost, state.step is not None)
        with self._lock:
            if (exhausted := self._exhausted(cost)) is None:
                self._reserved.update(cost)
        return _done(None, exhausted)

    def _exhausted(self, wanted: Mapping[str, int]) -> BudgetExhausted | None:
        unspent = self._reserved - Counter(self.context.cost)
        for owner, option, limits in self.task.limits():
            for unit, limit in limits.items():
                left = max(0, limit - _spent(owner, unit) - unspent[unit])
                if wanted.get(unit, 0) > left:
                    needed, has = (format_amount(unit, amount, self.context.currency) for amount in (wanted[unit], left))
                    name = "its budget" if option == "budget" else f"the max_cost of the task {owner.memory.task_type!r}"
                    return BudgetExhausted(
                        f"the task needs {needed}, but {name} has only {has} left. Raise {option}= or lower the estimate."
                    )
        return None

    def _overdrawn(self) -> BudgetExhausted | None:
        for owner, option, limits in self.task.limits():
            for unit, limit in limits.items():
                if (excess := _spent(owner, unit) - limit) > 0:
                    amount = format_amount(unit, excess, self.context.currency)
                    return BudgetExhausted(f"the task's {option} is exceeded by {amount}. Raise {option}=.")
        return None

    def lock(self, state: AttemptState, name: str, body: dict[str, Any], tenant: str | None, timeout_s: float | None) -> Lock:
        return Lock(_MemoryHold(cast("Link", self), name, body, tenant=tenant, ttl_s=None, timeout_s=timeout_s), self._run)

    def clean_up(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs cleanup work in the background. This is the only method of `Link` that a `Lock` uses here."""
        return asyncio.Task(work)

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        if running_loop() is not None:
            work.close()
            raise RuntimeError(
                "`with ctx.lock(...)` would block the event loop. Use `async with ctx.lock(...)` in an async function."
            )
        return self.start(work).result()


class _MemoryHold(Hold):
    @property
    def remaining_s(self) -> float:
        return math.inf if self.token else 0.0

    async def acquire(self) -> None:
        calls = cast(MemoryAttempt, self.link)
        calls.state.hold.check_held()
        if self.name in calls.environment.held_locks:
            raise ConflictError(
                f"another owner holds the lock {self.name!r}. Remove it from held_locks= to let the task acquire it.",
                code="lock_held",
            )
        calls.environment.locks.append(self.name)
        self.token = len(calls.environment.locks)

    async def release(self) -> None:
        self.token = 0


class _EndlessLease(Lease):
    def state(self, key: Key, now: float) -> LeaseState:
        return LeaseState.HELD

    def remaining_s(self, now: float) -> float:
        return math.inf


def as_json(value: Any, what: str) -> Any:
    """Returns the value after a round trip through JSON, as the cluster would return it."""
    return decode(encode(value, what))


def _spent(task: TestedTask, unit: str) -> int:
    return task.environment.cost.get(unit, 0) + task.charged_estimates[unit]


def _done[T](value: T, error: BaseException | None = None) -> Future[T]:
    done: Future[T] = Future()
    if error is None:
        done.set_result(value)
    else:
        done.set_exception(error)
    return done
