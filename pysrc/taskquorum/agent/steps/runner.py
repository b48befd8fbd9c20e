"""Steps, effects, sleeps and calls of one attempt: what is recorded is returned, what is not is done and recorded.

What always holds: a step's identity is drawn when it is called, not when it is awaited; its value is what its JSON decodes to,
in the attempt that ran it as in all later ones.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

import orjson

from taskquorum.agent.exceptions import Cancelled, LeaseLost, TaskFailed
from taskquorum.agent.steps import failures
from taskquorum.agent.steps.history import Recorded, StepId
from taskquorum.agent.steps.journal import StepJournal
from taskquorum.agent.steps.plans import Invoke, Permits, Plan, run_async, run_blocking, running_loop
from taskquorum.agent.steps.waits import Waits
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.json_values import decode, encode, encode_bounded
from taskquorum.common.offloading import load, offload, offload_member
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX, PAYLOAD_BYTES_MAX, STEPS_MAX
from taskquorum.errors import TaskquorumError

if TYPE_CHECKING:
    from taskquorum.agent.context import Context

T = TypeVar("T")

NAME_BYTES_MAX: Final = 255
RATE_LIMITED_MAX: Final = 20
"""Times in a row that a step is called again after a 429; then it raises."""
PERMITS: Final = (48, 16)
"""Steps with a quota or an estimate that are under way at once, and those inside of steps: the cluster takes 64 of an attempt."""


class Work(NamedTuple):
    """What a step or an effect does, and what that takes."""

    call: Invoke
    quota: str | None = None
    estimate: Mapping[str, int] | None = None
    is_effect: bool = False
    verify: Callable[..., Any] | None = None


@dataclass(slots=True)
class RunningStep:
    """The step whose function runs."""

    runner: StepRunner
    step: StepId
    cost: dict[str, int] = field(default_factory=dict)
    names: dict[tuple[str, str], _Name] = field(default_factory=dict)
    """Of the steps inside it: they count anew with each call of its function."""


running_step: ContextVar[RunningStep | None] = ContextVar("taskquorum_step", default=None)


@dataclass(slots=True)
class _Name:
    """How a name was used in this attempt."""

    owner: object
    count: int = 0
    unrecorded: list[tuple[StepId, dict[str, str]]] = field(default_factory=list)
    """Steps that raised. If the name comes again, the function has caught that, and later attempts must count alike."""


class Drawn(NamedTuple):
    """A step's identity, and the failures of its name that are to be recorded before it."""

    step: StepId
    name: _Name
    caught: Sequence[tuple[StepId, dict[str, str]]]


class StepRunner:
    """Of one attempt; for any thread."""

    def __init__(self, context: Context, journal: StepJournal, assignment: Mapping[str, Any]) -> None:
        self.waits = Waits(journal)
        self.is_closed = False
        self.is_asking = False
        """The function has asked a person, and is on its way out."""
        self._context, self._journal, self._assignment = context, journal, assignment
        self._lock = threading.Lock()
        self._names: dict[tuple[str, str], _Name] = {}
        self._drawn = 0
        self._loaded: Future[None] | None = None
        self._is_ready = False
        self._told_of_cancel = False
        self._permits = [Permits(count) for count in PERMITS]
        self._tasks: set[asyncio.Task[Any]] = set()
        journal.reads = context.read_revisions

    # ---- for the context ------------------------------------------------------------------------

    def draw(self, name: str, key: object, what: str = "") -> Drawn:
        """The next identity of a name. `what` names a call that cannot be made inside a step. Raises ValueError."""
        if not isinstance(name, str) or not 0 < len(name.encode()) <= NAME_BYTES_MAX or "\0" in name:
            raise ValueError(f"a step's name is text of 1 to {NAME_BYTES_MAX} bytes, not {name!r:.100}")
        if not isinstance(key, str | int | None):
            raise TypeError(f"a step's key is text or a whole number that every attempt has alike, not {key!r:.100}")
        names, text, outer = self._names, "" if key is None else str(key), self.outer()
        if outer is not None:
            if what:
                raise RuntimeError(f"{what} suspends the task, which the step {outer.step.name!r} cannot: call it outside")
            names, text = outer.names, f"{outer.step.key}/{outer.step.name}#{outer.step.n}/{text}"
        if len(raw := text.encode(errors="surrogatepass")) > NAME_BYTES_MAX or not text.isprintable():
            text = blake2b(raw, digest_size=16).hexdigest()
        owner = (asyncio.current_task() if running_loop() else None) or threading.current_thread()
        with self._lock:
            used = names.setdefault((name, text), _Name(owner))
            if used.owner is not owner:
                raise ValueError(
                    f"the step {name!r} is called from two asyncio tasks or threads, so a later attempt could get their "
                    "results swapped: give each branch a key= of its own"
                )
            used.count += 1
            self._drawn += 1
            caught, used.unrecorded = used.unrecorded, []
            return Drawn(StepId(name, text, used.count - 1), used, caught)

    def outer(self) -> RunningStep | None:
        """The step of this attempt in whose function the caller is."""
        step = running_step.get()
        return step if step is not None and step.runner is self else None

    def run(self, plan: Plan[T], blocking: bool = False) -> Any:
        """The plan's value in a plain function, a coroutine of it in an async one."""
        loop = running_loop()
        if loop is not None and not blocking:
            return self._shielded(plan)
        if loop is self._journal.loop:
            raise RuntimeError("a plain step would block the agent's event loop: make it async, or use `await ctx.step(…)`")
        if self._context.is_stopping() and not self._told_of_cancel:
            # An async function is interrupted at an `await`; a plain one here, once, so that steps can tidy up.
            self._told_of_cancel = True
            raise Cancelled(f"task {self._context.task_id} was cancelled")
        return run_blocking(plan, self._journal.loop)

    async def _shielded(self, plan: Plan[T]) -> T:
        task = asyncio.ensure_future(run_async(plan))
        self._tasks.add(task)
        task.add_done_callback(self._forget_task)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            # A task group cancels the other branches when one is suspended: a call that is being paid goes on.
            if self.is_asking or self.waits.suspension is not None or not task.cancel():
                raise
            return await task

    def _forget_task(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # Its caller may have left.

    def close(self) -> Future[None] | None:
        """The function has ended: see `Waits.close`. On the agent's loop."""
        self.is_closed = True
        if self.waits.suspension is not None or self.is_asking:
            self._journal.keep_history()
        return self.waits.close()

    def cancel(self) -> None:
        """Interrupts the async steps that still run."""
        for task in list(self._tasks):
            with contextlib.suppress(RuntimeError):  # A loop of the function's own has ended.
                task.get_loop().call_soon_threadsafe(task.cancel)

    # ---- plans ----------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _working(self) -> Iterator[None]:
        self.waits.enter()
        try:
            yield
        finally:
            self.waits.leave()

    def _prepare(self, drawn: Sequence[Drawn] = ()) -> Plan[None]:
        if not self._is_ready:
            if "clone_of" in self._assignment:
                raise TaskFailed("clone_has_steps", "the attempt that this one doubles does the steps", retryable=False)
            if "after" in self._assignment:
                yield self._context.journal.sync()  # It was prefetched: the cluster must know that it has begun.
            with self._lock:
                if self._loaded is None and self._assignment.get("has_steps"):
                    self._loaded = self._journal.load()
            if self._loaded is not None:
                yield self._loaded
                self._context.rest_on(self._journal.history.reads)
            self._is_ready = True
        for step, error in (one for each in drawn for one in each.caught):
            yield self._journal.record({**step.to_wire(), "status": "failed", "error": error})
            self._journal.history.steps[step] = Recorded("failed", code=error["code"], message=error["message"])

    def step(self, drawn: Drawn, work: Work) -> Plan[Any]:
        step = drawn.step
        with self._working():
            yield from self._prepare([drawn])
            recorded = self._journal.history.steps.get(step)
            if recorded is None or (recorded.status == "begun" and work.is_effect):
                try:
                    recorded = (yield from self._resolve_doubt(step, work, recorded)) or (yield from self._do(step, work))
                except (Exception, asyncio.CancelledError) as error:
                    if not isinstance(error, LeaseLost):
                        with self._lock:
                            drawn.name.unrecorded.append((step, failures.caught(error)))
                    raise
            return (yield from self._value(step, recorded))

    def _value(self, step: StepId, recorded: Recorded) -> Plan[Any]:
        value = _value(step, recorded)
        return (yield self._journal.start(load(self._context.blobs, value))) if MEMBER_BYTES in recorded.result else value

    def _encoded_call(self, call: Mapping[str, Any]) -> Plan[bytes]:
        if len(raw := encode(call, "task")) <= PAYLOAD_BYTES_MAX:
            return raw
        task = yield self._journal.start(offload_member(self._context.blobs, call["task"], "task_data", PAYLOAD_BYTES_MAX))
        return encode({**call, "task": task}, "task")

    def _resolve_doubt(self, step: StepId, work: Work, intention: Recorded | None) -> Plan[Recorded | None]:
        """The outcome of an effect that may have happened without a record; None if it is still to be done."""
        before = self._journal.history.steps.get(step._replace(n=step.n - 1))
        if not work.is_effect or (intention is None and (before is None or not before.code.startswith(failures.RAISED))):
            return None
        done = None if work.verify is None else (yield Invoke(work.verify, work.call.arguments))
        if done is None:
            prompt = f"The effect {step.name!r} was begun, and its outcome was lost. Was it done? Answer true or false."
            asked = f"{step} {0 if intention is None else intention.epoch}".encode()
            name = f"effect {blake2b(asked, digest_size=8).hexdigest()}"
            done = self._context.answer_now(name, {"prompt": prompt, "schema": {"type": "boolean"}})
        if done is False:
            return None
        return (
            yield from self._record(step, Recorded("completed", result=encode_bounded(done, "step", OFFLOADED_BYTES_MAX)), {})
        )

    def _do(self, step: StepId, work: Work) -> Plan[Recorded]:
        if self._drawn > STEPS_MAX:
            way_out = "save a checkpoint with forget_steps=True, or give a part of the work to a child"
            raise TaskFailed("too_many_steps", f"a task keeps at most {STEPS_MAX} steps: {way_out}", retryable=False)
        if work.quota is None and work.estimate is None:
            recorded = yield from self._call(step, work, None)
            assert recorded is not None
            return recorded
        permits = self._permits[self.outer() is not None]
        permit, refused = permits.take(), 0
        try:
            yield permit
            while (recorded := (yield from self._call(step, work, refused))) is None:
                refused += 1
            return recorded
        finally:
            permits.give_back(permit)

    def _take_room(self, step: StepId, work: Work, round_: int) -> Plan[bool]:
        """Waits until the call may begin; False if the step turns out to be recorded."""
        estimate = dict(work.estimate or {})
        body = {**step.to_wire(), "round": round_, "estimate": estimate} | ({} if work.quota is None else {"quota": work.quota})
        while True:
            self.waits.check()
            self._context.check_held()
            answer = yield self._journal.begin(body)
            if answer["held_back"] is None:
                return not answer["replayed"]
            if answer["held_back"] == "budget":
                raise self.waits.suspend(needs=estimate)
            if answer["wait_ms"]:
                yield self.waits.pause(answer["wait_ms"] / 1000)

    def _call(self, step: StepId, work: Work, round_: int | None) -> Plan[Recorded | None]:
        """Calls the function once; None if the provider has refused the call. `round_`: how often it has before, None for a step
        that takes no room."""
        running, is_called = RunningStep(self, step), False
        settles: dict[str, Any] = {"cost": running.cost, "round": round_ or 0}
        try:
            if round_ is not None and not (yield from self._take_room(step, work, round_)):
                return (yield from self._as_recorded(step))
            self._context.check_held()
            if work.is_effect and (yield self._journal.record({**step.to_wire(), "status": "begun"}))["replayed"]:
                recorded = yield from self._as_recorded(step)
                if recorded.status != "begun":
                    return recorded
            outer, is_called = running_step.set(running), True
            try:
                outcome = Recorded("completed", result=encode_bounded((yield work.call), "step", OFFLOADED_BYTES_MAX))
            finally:
                with contextlib.suppress(ValueError):  # A plan that was never finished is closed in another context.
                    running_step.reset(outer)
        except GeneratorExit:
            raise
        except BaseException as error:
            if is_called and (lasting := failures.lasting(error)) is not None:
                outcome = Recorded("failed", code=lasting["code"], message=lasting["message"], cause=error)
            elif round_ is None:
                self._context.add_cost(**running.cost)
                raise
            else:
                pause_ms = None if work.quota is None else failures.rate_limited_ms(error, round_)
                with contextlib.suppress(TaskquorumError):  # Then the end of the attempt settles it.
                    yield self._journal.record(
                        {**step.to_wire(), "status": "abandoned", "retry_after_ms": pause_ms or 0, **settles}
                    )
                if pause_ms is None or round_ == RATE_LIMITED_MAX:
                    raise
                return None
        return (yield from self._record(step, outcome, settles))

    def _record(self, step: StepId, outcome: Recorded, settles: Mapping[str, Any]) -> Plan[Recorded]:
        wire: dict[str, Any] = {**step.to_wire(), "status": outcome.status, **settles}
        if outcome.status == "failed":
            wire["error"] = {"code": outcome.code, "message": outcome.message}
        elif len(outcome.result) > PAYLOAD_BYTES_MAX:
            wire["result"] = orjson.Fragment((yield self._journal.start(offload(self._context.blobs, outcome.result, "step"))))
        else:
            wire["result"] = orjson.Fragment(outcome.result)
        answer = yield self._journal.record(wire)
        return (yield from self._as_recorded(step)) if answer["replayed"] else outcome

    def _as_recorded(self, step: StepId) -> Plan[Recorded]:
        """A request was repeated, or this very attempt was assigned again: the first record counts."""
        yield self._journal.load()
        return self._journal.history.steps[step]

    def sleep(self, drawn: Drawn, seconds: float) -> Plan[None]:
        step = drawn.step
        with self._working():
            yield from self._prepare([drawn])
            recorded = self._journal.history.steps.get(step)
            if recorded is None:
                sleep_ms = round(seconds * 1000)
                answer = yield self._journal.record({**step.to_wire(), "status": "sleeping", "sleep_ms": sleep_ms})
                recorded = Recorded("sleeping", until_cluster_us=answer["cluster_us"] + sleep_ms * 1000)
                if answer["replayed"]:
                    recorded = yield from self._as_recorded(step)
        if recorded.until_cluster_us > self._journal.cluster_us():
            yield from self._wait(self.waits.sleep(recorded.until_cluster_us))

    def gather(self, drawn: Sequence[Drawn], tasks: Sequence[Mapping[str, Any]], return_exceptions: bool) -> Plan[list[Any]]:
        steps = [one.step for one in drawn]
        with self._working():
            yield from self._prepare(drawn)
            known = self._journal.history.steps
            new = []
            for step, task in zip(steps, tasks, strict=True):
                if step not in known:
                    new.append((yield from self._encoded_call({**step.to_wire(), "task": task})))
            if new and (yield self._journal.call(new)):
                yield self._journal.load()
        known = self._journal.history.steps
        if open_calls := [step for step in steps if step not in known or known[step].status == "called"]:
            yield from self._wait(self.waits.await_calls(open_calls))
        values = []
        for step in steps:
            try:
                values.append((yield from self._value(step, self._journal.history.steps[step])))
            except TaskFailed as error:
                if not return_exceptions:
                    raise
                values.append(error)
        return values

    def _wait(self, ended: Future[None]) -> Plan[None]:
        try:
            yield ended
        finally:
            if not ended.done():
                self.waits.drop(ended)

    def forget(self, checkpoint: bytes) -> Plan[None]:
        if self.outer() is not None or self.waits.is_busy:
            raise RuntimeError("steps are forgotten only while none is under way: await them first")
        with self._working():
            yield from self._prepare()
            if self._context.journal.has_saved:
                yield self._context.journal.sync()  # An earlier checkpoint must not arrive after this one.
            yield self._journal.forget(checkpoint)
            with self._lock:
                self._names.clear()
                self._drawn = 0
            self._context.begin_anew(checkpoint)


def _value(step: StepId, recorded: Recorded) -> Any:
    if recorded.status == "completed":
        return decode(recorded.result)
    if recorded.status == "failed":
        raise failures.replayed(step, recorded) from recorded.cause
    message = f"the step {step.name!r} is {recorded.status}: an earlier attempt used its name for another kind of step"
    raise TaskFailed("step_changed", message, retryable=False)
