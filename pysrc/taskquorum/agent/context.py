"""What a task's function sees of its attempt: `ctx`."""

from __future__ import annotations

import asyncio
import os
import threading
from collections import Counter
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from datetime import datetime
from hashlib import blake2b
from operator import index
from typing import Any, Generic, TypeVar, overload

from taskquorum.agent.attempt_calls import Calls
from taskquorum.agent.exceptions import Cancelled, LeaseLost, Suspended
from taskquorum.agent.journal import Journal, Saving
from taskquorum.agent.steps.calls import DurableCalls
from taskquorum.agent.steps.runner import StepRunner
from taskquorum.client.locks import Lock
from taskquorum.client.task import Submitted, Task, rfc3339
from taskquorum.common.blob import Blob
from taskquorum.common.json_values import decode, encode, encode_bounded
from taskquorum.common.lease import (
    Key,
    Lease,
    LeaseState,
    lease_clock,
)
from taskquorum.common.offloading import BlobAccess, Source
from taskquorum.common.protocol import DEFAULT_TENANT, READS_MAX

T = TypeVar("T")

current: ContextVar[Context | None] = ContextVar("taskquorum_context", default=None)
"""The attempt that the running code belongs to."""


class Reply(Generic[T]):
    """The cluster's answer to a call of `Context`: there at once in a plain function, after `await` in an async one."""

    def __init__(self, answer: Future[Any], take: Callable[[Any], T]) -> None:
        """`take` makes the value from the answer. Outside an event loop this waits, and raises what the call raised."""
        self._answer = answer
        self._take = take
        if not _in_event_loop():
            take(answer.result())

    def __await__(self) -> Generator[Any, None, T]:
        return self._take((yield from asyncio.wrap_future(self._answer).__await__()))

    @property
    def value(self) -> T:
        """Raises RuntimeError in an async function that has not awaited it."""
        if not self._answer.done():
            raise RuntimeError("await the call first")
        return self._take(self._answer.result())


class Expansion(Reply[Submitted]):
    """Children that `Context.expand` added."""

    @property
    def tasks(self) -> Mapping[str, str]:
        """Ids by name, once they are there as `value` is."""
        return self.value.tasks


class Context(DurableCalls):
    """One attempt at a task; usable from the function's own thread and any it starts."""

    key: Key
    """Task id and epoch: what names the attempt."""

    def __init__(
        self,
        assignment: Mapping[str, Any],
        inputs: Mapping[str, Any],
        lease: Lease,
        wake: Callable[[], None],
        calls: Calls | None = None,
    ) -> None:
        self._assignment = assignment
        self.key = (assignment["task_id"], assignment["epoch"])
        self._calls = calls
        self._cost: dict[str, int] = {}
        self._over_budget = False
        self._read_revisions: dict[str, int] = {}
        self._lease = lease
        self._lock = threading.Lock()
        self._cancelled = False
        self._lost = ""
        self._stopping: threading.Event | None = None
        self._asked: Counter[str] | None = None
        self._answers: Sequence[Mapping[str, Any]] = assignment.get("answers") or ()
        self.step_runner: StepRunner | None = None
        """Made by the first step (the agent reads this)."""
        self.journal = Journal(wake)
        """Its reports (the agent reads this)."""
        self.watches_cancel = False
        """The function has read `cancelled`: it ends by itself after a cancel (the agent reads this)."""
        self.saved_checkpoint: bytes | None = None
        """What this attempt has saved last, as JSON."""
        self.trace: str | None = assignment.get("traceparent")
        """The W3C `traceparent` to send along with calls to others, None when the cluster does not trace (docs/tracing.md)."""
        self.inputs: Mapping[str, Any] = inputs
        """Results of the dependencies by their names (else ids)."""

    @property
    def _cluster(self) -> Calls:
        if self._calls is None:
            raise RuntimeError("this context belongs to no agent")
        return self._calls

    @property
    def _steps(self) -> StepRunner:
        with self._lock:
            if self.step_runner is None:
                self.step_runner = StepRunner(self, self._cluster.step_journal(self.key), self._assignment)
            return self.step_runner

    @property
    def blobs(self) -> BlobAccess:
        """Those of the task's tenant (the agent reads this)."""
        return self._cluster.blobs(str(self._assignment.get("tenant") or DEFAULT_TENANT))

    @property
    def task_id(self) -> str:
        return str(self._assignment["task_id"])

    @property
    def task_type(self) -> str:
        return str(self._assignment["task_type"])

    @property
    def fence(self) -> int:
        """The epoch: pass it to whatever the task writes to, which should refuse a lower one."""
        return int(self._assignment["epoch"])

    @property
    def attempt(self) -> int:
        """1 for the first."""
        return int(self._assignment.get("attempt") or 1)

    @property
    def checkpoint(self) -> Any:
        """What was saved last, by this attempt or an earlier one; None before that. A copy: changing it saves nothing."""
        return self._assignment.get("checkpoint") if self.saved_checkpoint is None else decode(self.saved_checkpoint)

    @property
    def deadline(self) -> str | None:
        """RFC 3339 time at which the task fails, if it has one."""
        deadline = self._assignment.get("deadline")
        return None if deadline is None else str(deadline)

    @property
    def run_ms(self) -> int:
        """Longest time of this attempt, 0 for none."""
        return int(self._assignment.get("run_ms") or 0)

    @property
    def quota(self) -> str | None:
        """The quota that the attempt draws on, of those that the task names: call that provider."""
        quota = self._assignment.get("quota")
        return None if quota is None else str(quota)

    @property
    def over_budget(self) -> bool:
        """More was spent or promised of the task's budget than there is: come to an end with what there is."""
        return self._over_budget

    @property
    def cost(self) -> Mapping[str, int]:
        """What the attempt has cost so far: the sums of `add_cost` outside of steps."""
        with self._lock:
            return dict(self._cost)

    @property
    def cancelled(self) -> bool:
        """A cancel of the task was requested. An async function that reads this is not interrupted by a cancel: it is to
        end by itself, with what it has, before the cancel's grace is over (30 s unless the caller says otherwise)."""
        self.watches_cancel = True
        return self._cancelled

    @property
    def stopping(self) -> threading.Event:
        """Set when the attempt is to stop, for whatever reason; `check` says why."""
        with self._lock:
            if self._stopping is None:
                self._stopping = threading.Event()
        if self._cancelled or self._lost:
            self._stopping.set()
        return self._stopping

    def check(self) -> None:
        """Raises Cancelled after a cancel, LeaseLost when the agent may not work on this any more.

        Call it between steps, and before each effect on the outside world.
        """
        if self._lost or self._lease.state(self.key, lease_clock()) is not LeaseState.HELD:
            raise LeaseLost(f"task {self.task_id} epoch {self.fence} is no longer ours{self._lost and ': ' + self._lost}")
        if self._cancelled:
            raise Cancelled(f"task {self.task_id} was cancelled")

    def wait(self, timeout_s: float) -> None:
        """Waits in this thread (async functions: `await asyncio.to_thread(ctx.wait, s)`) like `time.sleep`, but raises what
        `check` raises as soon as the attempt is to stop."""
        until, stopping = lease_clock() + timeout_s, self.stopping
        while True:
            self.check()
            now = lease_clock()
            if now >= until:
                return
            # A lease ends by time alone; while it is extended this looks again as often as it would have ended.
            stopping.wait(min(until - now, self._lease.remaining_s(now)))

    def progress(self, fraction: float, message: str | None = None) -> None:
        """Reports 0..1; only the newest of a few is sent. Raises ValueError outside 0..1."""
        if not 0.0 <= fraction <= 1.0:
            raise ValueError("progress is between 0 and 1")
        self.journal.progress(float(fraction), None if message is None else str(message))

    @overload
    def save_checkpoint(self, checkpoint: Any) -> Saving: ...

    @overload
    def save_checkpoint(self, checkpoint: Any, *, forget_steps: bool) -> Any: ...

    def save_checkpoint(self, checkpoint: Any, *, forget_steps: bool = False) -> Any:
        """Saves JSON (≤ 1 MiB) that `checkpoint` shows from now on, here and in the next attempt.

        The call returns at once, and the cluster has it some milliseconds later. To go on only when it is safe, whatever dies:
        `await ctx.save_checkpoint(x)`, in a plain function `ctx.save_checkpoint(x).wait()`. What is saved is the value as it is
        now. Raises NotJsonError or TooLargeError (taskquorum.common.json_values).

        With `forget_steps` it replaces all recorded steps and answers, and their names count anew, so that a loop can go on for
        ever (docs/steps.md). Async functions must `await` that, plain ones are held until it is saved.
        """
        raw = encode_bounded(checkpoint, "checkpoint")
        if forget_steps:
            return self._steps.run(self._steps.forget(raw))
        self.saved_checkpoint = raw
        return self.journal.save(raw)

    def add_cost(self, **amounts: int) -> None:
        """Counts what was spent, by unit (`tokens=812, calls=1`); the result carries the sum, and inside a step its record.
        A unit of the budget that is never counted costs what was reserved of it. Raises TypeError for what is no whole number,
        ValueError below 0."""
        counted = {unit: index(amount) for unit, amount in amounts.items()}
        if min(counted.values(), default=0) < 0:
            raise ValueError(f"a cost is never below 0: {amounts}")
        step = None if self.step_runner is None else self.step_runner.outer()
        cost = self._cost if step is None else step.cost
        with self._lock:
            for unit, amount in counted.items():
                cost[unit] = cost.get(unit, 0) + amount

    def spend(self, **cost: int) -> Reply[None]:
        """Reserves more of the task's budget than it was estimated to cost, before that is spent.

        Async functions `await` it, plain ones are held until the cluster has answered. Raises BudgetExhausted when it does not
        fit, LeaseLost when the attempt is no longer ours. Without a budget anything fits.
        """
        return Reply(self._cluster.spend(self.key, dict(cost)), _same)

    @property
    def input(self) -> Any:
        """The newest answer that the task got, None before there is one."""
        return self._answers[-1]["value"] if self._answers else None

    def ask(
        self,
        prompt: str,
        *,
        name: str | None = None,
        schema: Mapping[str, Any] | None = None,
        deadline: datetime | str | None = None,
        otherwise: Any = None,
    ) -> Any:
        """What a person answers to `prompt`. Async functions `await` it.

        Until there is an answer the attempt ends here: nothing is held while the task waits, and the function runs again from
        its beginning, with `checkpoint`. Then this call returns the answer. So what comes before it should be repeatable, or
        saved with `save_checkpoint` and skipped (docs/people.md). Answers belong to a `name`, by default the prompt: give one
        when the prompt's text changes from attempt to attempt. `schema` is checked before an answer is taken. When the
        deadline passes the task fails with `input_timeout`, or goes on with `otherwise`.
        """
        return self._answer_to(name or _short(prompt), {"prompt": prompt, "schema": schema}, deadline, otherwise)

    def wait_for_signal(self, name: str, *, deadline: datetime | str | None = None, otherwise: Any = None) -> Any:
        """The value of a signal that comes from now on, or came up to 24 hours ago and was not returned yet; otherwise as
        `ask`."""
        return self._answer_to(name, {"signal": name}, deadline, otherwise)

    def _answer_to(self, name: str, question: dict[str, Any], deadline: datetime | str | None, otherwise: Any) -> Any:
        answer = self.answer_now(name, question, deadline, otherwise)
        return _awaited(answer) if _in_event_loop() else answer

    def answer_now(
        self, name: str, question: dict[str, Any], deadline: datetime | str | None = None, otherwise: Any = None
    ) -> Any:
        """The next answer under a name. Raises Suspended while there is none (the agent calls this)."""
        if self._asked is None:
            self._asked = Counter()
        before = self._asked[name]
        self._asked[name] += 1
        given = [answer["value"] for answer in self._answers if answer["name"] == name]
        if before >= len(given):
            more = {"name": name, "deadline": None if deadline is None else rfc3339(deadline), "otherwise": otherwise}
            asked = {field: value for field, value in (question | more).items() if value is not None}
            encode(asked, "question")  # An invalid question raises here, where it was written.
            if self.step_runner is not None:
                self.step_runner.is_asking = True
            raise Suspended(asked)
        return given[before]

    def expand(self, tasks: Sequence[Task], *, join: str | None = None, count: int | None = None) -> Expansion:
        """Adds children to this task: all or none. They are fenced by this attempt and cancelled if it fails; once it
        has completed, the task waits until they have ended (docs/graphs.md).

        Async functions `await` it, plain ones are held until the cluster has the children. Dependencies are names
        among `tasks`, or ids of children added before and of tasks that have ended. Raises LeaseLost when the
        attempt is no longer ours, ProblemError when the children were refused.
        """
        body: dict[str, Any] = {"epoch": self.fence, "tasks": [task.to_wire() for task in tasks]}
        if join is not None:
            body["join"] = {"policy": join} | ({} if count is None else {"count": count})
        return Expansion(self._cluster.expand(self.key, body, self.blobs), _same)

    def lock(self, name: str, *, timeout_s: float | None = None, mode: str = "exclusive", order: str = "fifo") -> Lock:
        """A lock for a block: `with ctx.lock("door") as lock:`, in async functions `async with`.

        It ends with the attempt, whatever becomes of this process. `lock.token` fences what the block writes; `lock.check()`
        raises LockLost some seconds after an older owner has taken it. With `order="priority"` tasks of a higher priority get it
        first. Raises ConflictError `lock_held` after `timeout_s`, `deadlock` when tasks would wait for each other, LeaseLost when
        the attempt is no longer ours.
        """
        body = {"task_id": self.task_id, "epoch": self.fence, "mode": mode, "order": order}
        return self._cluster.lock(name, body, self._assignment.get("tenant"), timeout_s)

    def read(self, key: str) -> Reply[Any]:
        """Reads a key on which the result will rest: if it changes before the task completes, that is a conflict, and by
        default the task begins again (docs/conflicts.md). The first read of a key counts.

        Async functions `await` it for the value, plain ones are held until it is there, in `value`.
        """

        def remember(found: tuple[Any, int]) -> Any:
            value, revision = found
            with self._lock:
                if len(self._read_revisions) >= READS_MAX and key not in self._read_revisions:
                    raise ValueError(f"a result rests on at most {READS_MAX} keys: read the others with a client")
                self._read_revisions.setdefault(key, revision)
            return value

        return Reply(self._cluster.read(str(self._assignment.get("tenant") or DEFAULT_TENANT), key), remember)

    def upload_blob(self, source: Source) -> Any:
        """Stores bytes, or the file at a path; returns a `Blob` for a result, a step or a child's data (docs/blobs.md). Async
        functions `await` it."""
        return self._waited_for(self.blobs.upload(source))

    def read_blob(self, blob: Blob) -> Any:
        """The bytes of a blob of the task's tenant. Async functions `await` it."""
        return self._waited_for(self.blobs.read(blob))

    def download_blob(self, blob: Blob, path: str | os.PathLike[str]) -> Any:
        """Writes a blob to a file, which appears when it is whole. Async functions `await` it."""
        return self._waited_for(self.blobs.download(blob, path))

    def _waited_for(self, work: Coroutine[Any, Any, Any]) -> Any:
        done = self._cluster.start(work)
        return asyncio.wrap_future(done) if _in_event_loop() else done.result()

    def charge(self, cost: Mapping[str, int], reads: Mapping[str, int]) -> None:
        """Takes over what the function's own process has counted (the agent calls this)."""
        self._cost, self._read_revisions = dict(cost), dict(reads)

    def read_revisions(self) -> dict[str, int]:
        """The keys that were read (the agent calls this)."""
        with self._lock:
            return dict(self._read_revisions)

    def rest_on(self, reads: Mapping[str, int]) -> None:
        """Recorded steps rest on these keys, as they were then (the agent calls this)."""
        with self._lock:
            self._read_revisions.update(reads)

    def begin_anew(self, checkpoint: bytes) -> None:
        """This checkpoint has replaced steps and answers (the agent calls this)."""
        self.saved_checkpoint, self._answers, self._asked = checkpoint, (), None

    def check_held(self) -> None:
        """Raises LeaseLost once the cluster has taken the attempt back (the agent calls this)."""
        if self._lost:
            raise LeaseLost(f"task {self.task_id} epoch {self.fence} is no longer ours: {self._lost}")

    def is_stopping(self) -> bool:
        """A cancel came, and the function does not watch for it (the agent calls this)."""
        return self._cancelled and not self.watches_cancel

    def account(self, wire: dict[str, Any]) -> None:
        """Adds to the attempt's end what it has cost, and to a result the keys that it rests on (the agent calls this)."""
        if self._cost:
            wire["cost"] = dict(self._cost)
        if self._read_revisions and wire["status"] == "completed":
            wire["read_revisions"] = dict(self._read_revisions)

    def log(self, text: str, level: str = "info") -> None:
        """Adds a line to the attempt's log."""
        self.journal.log(str(text), str(level))

    def emit(self, text: str) -> None:
        """Streams text to the task's watchers, and never waits. It is kept in memory only, and what exceeds a limit shows as a
        gap (docs/output.md). Raises TypeError for what is no text."""
        if not isinstance(text, str):
            raise TypeError(f"emit takes text, not {type(text).__name__}")
        self._cluster.emit(self.key, text)

    def ask_to_stop(self) -> None:
        """A cancel came (the agent calls this)."""
        self._cancelled = True
        self._note_stop()

    def note_over_budget(self) -> None:
        """The budget is gone (the agent calls this)."""
        self._over_budget = True

    def lose(self, reason: str = "") -> None:
        """The attempt is no longer ours, even if the same one is assigned again (the agent calls this)."""
        self._lost = reason or "the cluster has taken it back"
        self._note_stop()

    def _note_stop(self) -> None:
        with self._lock:
            if self._stopping is not None:
                self._stopping.set()


def _in_event_loop() -> bool:
    """Whether the caller is an async function, which must not be held."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _same(answer: T) -> T:
    return answer


async def _awaited(answer: Any) -> Any:
    return answer


def _short(prompt: str) -> str:
    """A name for a prompt: itself, or what stands for it when it is too long."""
    text = prompt.encode()
    return prompt if len(text) <= 255 else blake2b(text, digest_size=16).hexdigest()
