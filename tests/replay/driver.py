"""Runs one program to completion on the real SDK, in virtual time, while injecting the faults of one plan.

The driver numbers the points at which a fault can occur: before and after every write to the cluster, and before every effect on
the outside world. A plan specifies which fault occurs at which point.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import gc
import pickle
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, Final, TypeVar
from unittest import mock

import orjson

from taskquorum.errors import ProblemError, ServerUnreachableError
from taskquorum.testing.memory_task import ENDED, SUSPENDED
from tests.replay.oracle import CANCELLED, FAILED
from tests.replay.programs import Program
from tests.replay.sdks import Sdk, TaskFunction, renamed
from tests.replay.task_function import task_function
from tests.replay.verdicts import HUNG, Observed
from tests.replay.virtual_loop import Halted, Stuck, VirtualLoop
from tests.replay.virtual_threads import threads_in_step
from tests.replay.world import START_S, TASK_PATH, World

T = TypeVar("T")

ATTEMPTS_MAX: Final = 120
RUN_S_MAX: Final = 3_000.0
MANUAL_RETRIES: Final = 2
EVICTION_CHANCE: Final = 0.2


@dataclass(frozen=True)
class Plan:
    """The faults to inject into one run."""

    events: Mapping[int, str] = field(default_factory=dict)
    """The fault at each point: "crash", "cancel", "outage", or "resend" (the request arrives twice)."""
    upgrade_after: int = 0
    """Number of attempts that run on the earlier SDK before the upgrade."""

    def __str__(self) -> str:
        parts = [f"{event} at point {point}" for point, event in sorted(self.events.items())]
        if self.upgrade_after:
            parts.append(f"upgrade after attempt {self.upgrade_after}")
        return ", ".join(parts) or "undisturbed"


class Run:
    """One execution of a task, from its first attempt until it finishes."""

    def __init__(self, program: Program, plan: Plan) -> None:
        self.program, self.plan = program, plan
        self.world = World(program)
        self.attempt_at_point: list[int] = []
        self.result = HUNG
        """The function's result, FAILED, CANCELLED or HUNG."""
        self.error: Mapping[str, Any] = {}
        self.outage_until = 0.0
        self.retries_left = MANUAL_RETRIES if "manual-retries" in program.features else 0
        self.story: list[str] | None = None
        """If set to a list, collects a log of the run's events for `--explain`."""
        self.snapshots: list[tuple[float, bytes]] | None = None
        """If set to a list, collects the time and state at each point for `crashed_at`."""

    def finish(self, sdk: Sdk, earlier: Sdk | None = None) -> Run:
        gc.collect(0)
        try:
            while self.world.task.status not in ENDED:
                if earlier is not None and self.world.task.attempt < self.plan.upgrade_after:
                    SimulatedAgent(self, earlier, last_attempt=self.plan.upgrade_after).live()
                else:
                    SimulatedAgent(self, sdk).live()
        except Stuck as stuck:
            self.result, self.error = HUNG, {"code": "hung", "message": str(stuck)}
        return self

    def function_for(self, agent: SimulatedAgent, task_class: Callable[..., Any]) -> TaskFunction:
        return task_function(self.program, agent, task_class)

    def take_snapshot(self, now: float) -> None:
        if self.snapshots is not None:
            self.snapshots.append((now, pickle.dumps((self.world, self.result, self.error, self.retries_left))))

    def crashed_at(self, point: int, plan: Plan) -> Run:
        """Returns an unfinished copy of this run in which the agent has just crashed at the given point.

        No agent state survives a crash, so the copy starts from a snapshot instead of running the earlier part again.
        """
        assert self.snapshots is not None
        run, (now, state) = copy.copy(self), self.snapshots[point - 1]
        run.plan, run.snapshots, run.attempt_at_point = plan, None, self.attempt_at_point[:point]
        run.world, run.result, run.error, run.retries_left = pickle.loads(state)
        run.world.lose_agent(now)
        return run

    @property
    def observed(self) -> Observed:
        world = self.world
        return Observed(self.result, self.error, world.done, world.excused, world.task.store.warnings, world.violations)

    @property
    def points(self) -> int:
        return len(self.attempt_at_point)


@dataclass
class _Function:
    """One call of the task function. It spans several attempts if the agent keeps it in memory while the task waits."""

    context: Any
    state: Any
    task: asyncio.Task[tuple[Any, BaseException | None]]
    kept: asyncio.Future[BaseException]
    """Resolves with the suspension when the task is suspended and the function is kept in memory."""


class SimulatedAgent:
    """A simulated agent process. It runs attempts until it crashes, an upgrade replaces it, or the task finishes."""

    def __init__(self, run: Run, sdk: Sdk, last_attempt: int | None = None) -> None:
        self._run, self._sdk, self._last_attempt = run, sdk, last_attempt
        self._world, self._task, self._chance = run.world, run.world.task, run.world.chance
        self.loop = VirtualLoop(run.world.now, run.world.chance)
        self._histories = sdk.modules.history.HistoryCache()
        self._function = run.function_for(self, sdk.modules.task.Task)
        self._running: _Function | None = None
        self._kept: _Function | None = None
        self._reporting = asyncio.Lock()
        sdk.modules.exit_guard.guard(self.loop)

    def live(self) -> None:
        try:
            with contextlib.ExitStack() as patches:
                patches.enter_context(self._sdk.recording_reproducibly())
                if self._run.story is None:  # Formatting tracebacks would take much of the time.
                    patches.enter_context(mock.patch.object(self._sdk.modules.attempt, "traceback_of", lambda error: ""))
                if self._run.program.features & {"plain", "threads"}:
                    patches.enter_context(threads_in_step(self.loop, self._sdk.caller_module))
                if "resuming" in self._run.program.features:
                    patches.enter_context(self._sdk.keeping_every_function())
                self.loop.run(self._serve())
        except Halted:
            self._world.lose_agent(self.loop.now)
        finally:
            self._sdk.forget(self.loop)

    def _tell(self, text: str) -> None:
        if self._run.story is not None:
            self._run.story.append(f"{self.loop.now - START_S:9.3f}  {text}")

    # ---- attempts ---------------------------------------------------------------------------------

    async def _serve(self) -> None:
        while self._task.attempt != self._last_attempt and await self._wait_until_ready():
            if self._task.attempt >= ATTEMPTS_MAX:
                raise Stuck(f"the task has not ended after {ATTEMPTS_MAX} attempts")
            await self._attempt()

    async def _wait_until_ready(self) -> bool:
        """Waits until the task can be assigned. Returns False if the task finishes instead."""
        if self._task.status in SUSPENDED:
            while self._task.status in SUSPENDED:
                if (due := self._world.next_event()) is None:
                    raise Stuck("the task is suspended, and nothing will wake it")
                await asyncio.sleep(due - self.loop.now)
                self._world.catch_up(max(due, self.loop.now))
            await asyncio.sleep(self._chance.choice([0.01, 0.01, 6.0]))
        elif self._task.attempt:
            await asyncio.sleep(1.0)
        self._world.catch_up(self.loop.now)
        return self._task.status == "ready"

    async def _attempt(self) -> None:
        assignment = orjson.loads(orjson.dumps(self._task.assign()))
        self._tell(f"attempt {assignment['attempt']} begins on {type(self._sdk).__name__}")
        self._running = function = self._resumed(assignment) or self._started(assignment)
        ends: list[asyncio.Future[Any]] = [function.task, function.kept]
        raised: BaseException | None
        await asyncio.wait(ends, timeout=RUN_S_MAX, return_when=asyncio.FIRST_COMPLETED)
        self._running = None
        if function.kept.done():
            self._kept, result, raised = function, None, function.kept.result()
        elif function.task.done():
            result, raised = (None, asyncio.CancelledError()) if function.task.cancelled() else function.task.result()
        else:
            raise Stuck(f"attempt {assignment['attempt']} has not ended after {RUN_S_MAX} s")
        await self._report(function.state, assignment["epoch"])
        renamed(function.state, "progress", "journal").close()
        if raised is None:
            await self._end(str(result), {})
            return
        attempt = self._sdk.modules.attempt
        ended = attempt.ended_by(raised, attempt.Stop.CANCEL if self._task.cancel_requested else None)
        if ended.question is not None:
            await self._suspend(ended.question, assignment["epoch"])
            return
        if self._run.story is not None and isinstance(
            raised, TypeError | LookupError | AttributeError | RuntimeError | AssertionError
        ):
            self._tell(attempt.traceback_of(raised))
        await self._end(CANCELLED if ended.wire["error"]["code"] == "cancelled" else FAILED, ended.wire["error"])

    def _started(self, assignment: Mapping[str, Any]) -> _Function:
        context = self._sdk.new_context(assignment, lambda: self._report_soon(state, assignment["epoch"]), self, self._histories)
        state = self._sdk.state_of(context)
        function = _Function(context, state, asyncio.create_task(self._outcome(context)), self.loop.create_future())
        if "resuming" in self._run.program.features:
            state.keep = lambda suspension: function.kept.set_result(suspension)
        return function

    def _resumed(self, assignment: Mapping[str, Any]) -> _Function | None:
        """Resumes the function that the previous attempt kept in memory. Returns None if there is none or it was evicted."""
        function, self._kept = self._kept, None
        if function is None:
            return None
        if not function.state.is_kept or self._chance.random() < EVICTION_CHANCE:
            function.state.evict()
            return None
        self._tell("the kept function resumes")
        function.kept = self.loop.create_future()
        function.state.resume(assignment, lambda: self._report_soon(function.state, assignment["epoch"]))
        return function

    async def _outcome(self, context: Any) -> tuple[Any, BaseException | None]:
        try:
            return await self._sdk.run(context, self._function), None
        except GeneratorExit:
            raise
        except BaseException as raised:  # noqa: BLE001 — whatever the function raises ends its attempt.
            return None, raised

    async def _suspend(self, question: Mapping[str, Any], epoch: int) -> None:
        route, fields = ("steps/await", question["await"]) if "await" in question else ("suspend", question)
        body = orjson.dumps({"agent_id": "agent", "epoch": epoch, **fields})
        while self._task.store.epoch == epoch:
            try:
                await self.request("POST", f"{TASK_PATH}/{route}", body, {})
            except ServerUnreachableError:
                await asyncio.sleep(1.0)
            except ProblemError as refusal:
                if self._task.store.epoch == epoch:
                    code = "cancelled_while_suspending" if self._task.cancel_requested else refusal.code
                    await self._end(CANCELLED if self._task.cancel_requested else FAILED, {"code": code, "message": str(refusal)})
                return

    async def _end(self, result: str, error: Mapping[str, Any]) -> None:
        await self._point("before the end is reported", can_cancel=False)
        self._world.catch_up(self.loop.now)
        self._tell(f"the attempt ends with {dict(error) or result}")
        self._run.result, self._run.error = result, error
        if not error:
            self._task.complete()
            return
        self._task.fail(error)
        self._world.locks.end_attempt(is_suspended=False)
        if self._task.status == "failed" and self._run.retries_left:
            self._run.retries_left -= 1
            self._tell("an operator retries the task")
            self._world.retry()

    def _report_soon(self, state: Any, epoch: int) -> None:
        self.loop.call_soon(lambda: self.loop.create_task(self._report(state, epoch)))

    async def _report(self, state: Any, epoch: int) -> None:
        """Saves the attempt's checkpoint, as the agent's reporter does."""
        async with self._reporting:
            if (report := renamed(state, "progress", "journal").take()) is None:
                return
            if report.checkpoint is not None and epoch == self._task.store.epoch:
                await asyncio.sleep(0.002)
                await self._point("before a checkpoint")
                self._task.checkpoint = orjson.loads(report.checkpoint)
                self._tell(f"checkpoint {self._task.checkpoint}")
                await self._point("after a checkpoint")
            report.settle()

    # ---- fault injection --------------------------------------------------------------------------

    async def _point(self, where: str, can_cancel: bool = True) -> str | None:
        self._run.attempt_at_point.append(self._task.attempt)
        self._run.take_snapshot(self.loop.now)
        event = self._run.plan.events.get(self._run.points)
        if event is None:
            return None
        self._tell(f"*** {event} at point {self._run.points}, {where}")
        if event == "crash":
            self.loop.halt()
            await self.loop.create_future()
        elif event == "outage":
            self._run.outage_until = self.loop.now + self._chance.choice([0.5, 20.0])
        elif event == "cancel" and can_cancel and (self._running or self._task.status in SUSPENDED):
            self._task.request("POST", f"{TASK_PATH}/cancel")
            self._run.result = CANCELLED
            self.loop.call_later(0.0003, self._interrupt)
        return event

    def _interrupt(self) -> None:
        if self._running is not None:
            self._sdk.cancel(self._running.context, self._running.task)

    # ---- the connection to the cluster ------------------------------------------------------------

    async def request(self, method: str, path: str, body: bytes | None, query: Mapping[str, str], min_revision: int = 0) -> Any:
        await asyncio.sleep(0.001 + self._chance.random() / 200)
        event = None if body is None else await self._point("before a write")
        response = self._send(method, path, body, query)
        if event == "resend" and not path.endswith("/release"):
            await asyncio.sleep(0.4)
            response = self._send(method, path, body, query)
        if response.get("held_back") == "quota":
            await asyncio.sleep(0.25)
        elif body is not None and await self._point("after a write") == "outage":
            raise ServerUnreachableError("the connection broke before the response")
        return await asyncio.sleep(0.001, response)

    async def call(self, method: str, path: str, json: Any = None, **options: Any) -> SimpleNamespace:
        """Handles lock requests like `Link.call`, which retries a safe request until a short outage is over."""
        while True:
            with contextlib.suppress(*[ServerUnreachableError] * options.get("safe", True)):
                body = None if json is None else orjson.dumps(json)
                is_write = body is not None and not path.endswith("/renew")
                return SimpleNamespace(
                    body=await self.request(method, path, body, {}) if is_write else self._send(method, path, body, {})
                )
            await asyncio.sleep(0.5)

    def _send(self, method: str, path: str, body: bytes | None, query: Mapping[str, str]) -> Any:
        if self.loop.now < self._run.outage_until:
            raise ServerUnreachableError("no server can be reached")
        self._world.catch_up(self.loop.now)
        if self._run.story is not None:
            self._tell(f"{method} {path.removeprefix(TASK_PATH)} {dict(query) if body is None else body.decode()}")
        response = self._world.request(method, path, None if body is None else orjson.loads(body), query)
        return orjson.loads(orjson.dumps(response))

    # ---- the outside world, as the task function sees it ------------------------------------------

    async def act(self, kind: str, label: str, seconds: float) -> str:
        self._tell(f"{kind} {label} starts")
        await asyncio.sleep(seconds)
        await self._point(f"before {label} acts")
        self._tell(f"{kind} {label} acts")
        return self._world.act(kind, label)

    async def pause(self, ctx: Any, seconds: float) -> None:
        """Simulates a few seconds of work outside any step, and records a violation if the task is suspended meanwhile."""
        was_waiting = self._sdk.is_suspended_for_wait(ctx)
        try:
            await asyncio.sleep(seconds)
        finally:
            if not self.loop.is_closed() and self._sdk.is_suspended_for_wait(ctx) and not was_waiting:
                self._world.violations.append(f"the task was suspended during {seconds} s of work in another branch")

    def has_acted(self, label: str) -> bool:
        self._world.decisions[f"verify {label}"] += 1
        return self._world.done[label] > 0

    def begin_sleep(self, label: str) -> None:
        self._world.begin_sleep(label, self.loop.now)

    def end_sleep(self, label: str, seconds: float) -> None:
        self._world.end_sleep(label, seconds, self.loop.now)

    def rival_visits(self, lock: str) -> int:
        return self._world.locks.rival_visits[lock]

    def report_lost_update(self, lock: str) -> None:
        self._world.violations.append(f"a rival was inside {lock} between the task's read and its write")

    async def in_thread(self, function: Callable[[], T]) -> T:
        result: T = await self._sdk.caller_module.run_in_thread(function)
        return result

    def time(self) -> float:
        return self.loop.now

    def block_on(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self.loop).result()
