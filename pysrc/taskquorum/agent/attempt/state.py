"""The private state behind a task's `Context`. The agent and the replay engine share it."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import threading
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final, Generic, Protocol, TypeVar

from taskquorum.agent.attempt.emitting import Emitter
from taskquorum.agent.attempt.progress import Progress
from taskquorum.agent.attempt.release import release_steps
from taskquorum.agent.attempt.session_changes import SessionChanges
from taskquorum.agent.exceptions import Cancelled, LeaseLost, LeaseSuspended, Suspended, TaskFailed, is_budget_exhausted
from taskquorum.agent.replay.call import Activity, Stage
from taskquorum.agent.replay.engine import Replay
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.host import Requests
from taskquorum.agent.replay.ledger import Phase
from taskquorum.agent.runtime.branches import Branches, running_step
from taskquorum.agent.runtime.callers import call_on, running_loop
from taskquorum.agent.step_inputs.fingerprint import Inputs
from taskquorum.common.blob import OffloadedValue
from taskquorum.common.json_values import decode, printable
from taskquorum.common.lease import Key, Lease, LeaseState, lease_clock
from taskquorum.common.offloading import BlobAccess
from taskquorum.common.protocol import CONSTRAINTS_VERSION, DEFAULT_TENANT

if TYPE_CHECKING:
    from taskquorum.agent.replay.call import DurableCall
    from taskquorum.client.locks import Lock
    from taskquorum.client.task import Submitted
    from taskquorum.common.output import Event

T = TypeVar("T")

WARNINGS_MAX: Final = 16
"""Maximum number of warnings per attempt. Without a limit, a loop with varying arguments would warn in every iteration."""
CAUTIONS: Final = frozenset(
    {
        "input_changed",
        "step_changes_input",
        "change_lost",
        "step_ambiguous",
        "effect_repeated",
        "error_not_recorded",
        "stream_incomplete",
    }
)
"""The codes that `AttemptState.caution` reports."""
LEASE_POLL_S: Final = 0.05

enforces_budget: contextvars.ContextVar[bool] = contextvars.ContextVar("taskquorum_enforces_budget", default=False)
"""True inside a `ctx.enforce_budget` block."""

log = logging.getLogger("taskquorum.agent")


class AttemptRequests(Requests, Protocol):
    """All requests of a `Context`. `AgentRequests` documents them, and the test tools have stand-ins."""

    def expand(self, state: AttemptState, body: dict[str, Any]) -> Future[Submitted]: ...
    def blobs(self, tenant: str) -> BlobAccess: ...
    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]: ...
    def read(self, state: AttemptState, key: str) -> Future[tuple[Any, int]]: ...
    def spend(self, state: AttemptState, cost: dict[str, int]) -> Future[None]: ...
    def emit(self, key: Key, item: str | Event, step: str = "", begins: bool = False) -> None: ...
    def lock(self, state: AttemptState, name: str, body: dict[str, Any], tenant: str | None, timeout_s: float | None) -> Lock: ...


class _OnFirstUse(Generic[T]):
    """An attribute that is created when it is first read. Unlike with `functools.cached_property`, all threads get one value."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> T:
        value: T = self._create() if instance is None else vars(instance).setdefault(self._name, self._create())
        return value


class KeyReads:
    """The reads of one run of a task function. Consecutive reads of the same revision share a record."""

    def __init__(self) -> None:
        self.counts = Counter[str]()
        self.replayed: dict[str, Entry] = {}
        """The record that the latest read in each place has used."""
        self.unsaved: dict[str, dict[str, tuple[dict[str, Any], bytes]]] = {}
        """For each key, the record and the value of its latest read in each place."""

    def clear(self) -> None:
        for part in (self.counts, self.replayed, self.unsaved):
            part.clear()


class AttemptState:
    """The state of one run of a task function.

    A run usually covers one attempt. It covers several if the agent keeps the function in memory while the task waits.
    """

    in_memory_s = 1.0
    """A sleep shorter than this many seconds keeps its slot, because replaying the function would cost more than waiting."""
    keep: Callable[[Suspended], object] | None = None
    """Callback that keeps the task function in memory while the task waits, so that it need not be unwound and replayed.

    It is None if the agent does not keep functions in memory.
    """
    times_out_at = float("inf")
    """The monotonic time at which the attempt exceeds its `run_ms`."""
    records_inputs = False
    """Whether steps record their arguments, unless a `ctx.record_inputs` block says otherwise."""
    fails_on_warnings = checks_replay = False
    log_level: int | None = None
    """The lowest level of the `logging` records that are copied to the task's log, or None to copy none."""
    forgotten_at: bytes | None = None
    """With `checks_replay`, the checkpoint that this run has last saved with `forget_steps`."""
    version, version_wait_s = "", 0.0
    is_kept = has_expanded = False
    replay: Replay | None = None
    root: asyncio.Task[Any] | None = None
    """The asyncio task that runs the task function, if the function is async."""
    main_thread: threading.Thread | None = None
    """The thread that runs the task function, if the function is not async."""
    is_in_thread = False
    """True while a plain task function is running in its thread. Threads cannot be interrupted, so the attempt lasts until it
    returns.
    """
    is_cancelled = False
    """True once the task's cancellation has been delivered to the function."""
    watches_cancel = False
    """True if the function has read `ctx.cancelled`. Such a function is expected to stop by itself when the task is cancelled."""
    is_over_budget = False
    lost_reason = ""
    has_done_io = False
    """True if the task function has awaited its own I/O or timer since it last received the outcome of a step or wait."""
    saved_checkpoint: bytes | None = None
    has_read_checkpoint = False
    session_changes: SessionChanges | None = None
    resumed_from: str | None = None
    """The digest of the checkpoint saved by an earlier attempt. Set when the function first reads that checkpoint."""

    lock = _OnFirstUse(threading.Lock)
    unawaited: _OnFirstUse[dict[DurableCall, int]] = _OnFirstUse(dict)
    """The durable calls (steps and waits) that have not been awaited yet.

    Each value is the number of errors that the function had received when it made the call. If the number has grown since, an
    error may explain why the call was never awaited.
    """
    open_blocks: _OnFirstUse[dict[object, DurableCall]] = _OnFirstUse(dict)
    """Maps each asyncio task or thread to the step that it has opened with `ctx.open_step` and not yet closed."""
    locals: _OnFirstUse[dict[Any, Any]] = _OnFirstUse(dict)

    key_reads = _OnFirstUse(KeyReads)
    _unreported: _OnFirstUse[dict[str, int]] = _OnFirstUse(dict)
    _expected_reports: _OnFirstUse[set[tuple[str, int]]] = _OnFirstUse(set)
    """The units and amounts that `expect_report` has received."""
    _emitter: Emitter | None = None
    _warned: frozenset[str] = frozenset()
    _checkpoint_digest: str | None = None
    _unconfirmed_report: Future[None] | None = None
    _stopping: threading.Event | None = None
    _replays_needed = 0
    _has_raised_cancel = _has_confirmed_start = False
    confirm_start: Callable[[Key], asyncio.Future[None] | None] | None = None
    """Set until the cluster has confirmed this attempt, which it may have revoked while it was on its way to the agent.

    It returns a future that completes when the attempt is confirmed or lost, or None if that has happened already.
    """

    def __init__(
        self,
        assignment: Mapping[str, Any],
        lease: Lease,
        wake: Callable[[], None],
        requests: AttemptRequests | None,
        strict_replay: bool,
    ) -> None:
        self.lease, self.strict_replay, self._requests = lease, strict_replay, requests
        self.branches = Branches(str(assignment.get("task_type")))
        self.reads: dict[str, int] = {}
        self.old_answers: Sequence[Mapping[str, Any]] = assignment.get("answers") or ()
        """Answers to questions that an earlier release stored outside the journal."""
        self._on_caught_up: list[Callable[[], None]] = []
        self._first_assignment = assignment
        self._take_attempt(assignment, wake)

    def _take_attempt(self, assignment: Mapping[str, Any], wake: Callable[[], None]) -> None:
        self.assignment = assignment
        self.key: Key = (assignment["task_id"], assignment["epoch"])
        self.progress = Progress(wake)
        """Collects the attempt's progress, log lines and checkpoints until they are sent."""
        self.cost: dict[str, int] = {}
        self.trace: str | None = assignment.get("traceparent")
        self.is_cancel_pending = bool(assignment.get("cancel_requested"))
        """True if the task was cancelled but the function has not been interrupted yet. That waits until the replay has finished.
        """

    @property
    def requests(self) -> AttemptRequests:
        if self._requests is None:
            raise RuntimeError(
                "this Context is not connected to an agent. Use the ctx that is passed to the task function, or "
                "TaskEnvironment in tests."
            )
        return self._requests

    @property
    def emitter(self) -> Emitter:
        """Created on first use, because it refers back to this state, which then needs the garbage collector to be freed."""
        if self._emitter is None:
            with self.lock:
                self._emitter = self._emitter or Emitter(self, self.requests.emit, self._first_assignment)
        return self._emitter

    @property
    def tenant(self) -> str:
        return str(self.assignment.get("tenant") or DEFAULT_TENANT)

    @property
    def blobs(self) -> BlobAccess:
        return self.requests.blobs(self.tenant)

    def run_as_main_thread(self, function: Callable[..., T], *arguments: Any) -> T:
        self.main_thread = threading.current_thread()
        return function(*arguments)

    def release(self, *, keeps_checkpoint: bool) -> None:
        """Drops the large values of a function that has finished, if this state is part of a reference cycle (see release.py)."""
        self.keep = None  # The callback refers to the attempt.
        if self.replay is not None or self._emitter is not None:
            small = dict(self.assignment)
            for name in ("task_data", "inputs", "checkpoint"):
                small.pop(name, None)
            self.assignment = self._first_assignment = small
            self.session_changes = None
            if self.saved_checkpoint is not None and not keeps_checkpoint:
                self.saved_checkpoint = b"null"
        if self.replay is not None:
            release_steps(self.replay)

    # ---- replay ---------------------------------------------------------------------------------

    def ensure_replay(self) -> Replay:
        if self.replay is None:
            with self.lock:
                self.replay = self.replay or Replay(self)
        return self.replay

    @property
    def step(self) -> DurableCall | None:
        """The step of this attempt that the calling code is running in, or None outside a step."""
        step = running_step.get()
        return step if step is not None and self.replay is not None and step.state is self else None

    @property
    def is_replaying(self) -> bool:
        return self.replay is not None and self.replay.is_replaying

    @property
    def is_suspending(self) -> bool:
        return self.replay is not None and isinstance(self.replay.ledger.ending, Suspended)

    @property
    def replayed_count(self) -> int:
        return 0 if self.replay is None else self.replay.replayed_count

    def is_alone(self) -> bool:
        """Returns whether nothing runs concurrently with the caller: no step, and no other asyncio task of the task function."""
        replay = self.replay
        if self.step is not None or (
            replay is not None and (replay.ledger.running or replay.ledger.pending or replay.journal.is_busy)
        ):
            return False
        if self.root is None:
            return threading.current_thread() is self.main_thread
        return running_loop() is self.requests.loop and self.branches.outside_steps == 1

    def when_caught_up(self, callback: Callable[[], None]) -> None:
        """Runs the callback when the replay has caught up, or immediately if nothing is being replayed.

        The replay has caught up just before the first new journal entry starts or the attempt finishes.
        """
        if self.replay is None or self.replay.ledger.phase is not Phase.REPLAYING:
            callback()
        else:
            self._on_caught_up.append(callback)

    def note_caught_up(self) -> None:
        while self._on_caught_up:
            self._on_caught_up.pop(0)()

    def check_not_ending(self) -> None:
        if self.replay is not None:
            self.replay.check_not_ending()

    def announce(self, last_number: int) -> None:
        """Handles the cluster's notice that the task's journal has reached this number. Call it on the agent's event loop."""
        if self.replay is not None:
            self.replay.journal.announced = last_number
            if self.replay.ledger.phase is not Phase.LOADING and last_number > self.replay.history.last_number:
                self.replay.wake()

    def restart(self) -> None:
        """Finishes the attempt without a failure, so that the next attempt starts immediately."""
        self.ensure_replay().suspend({})

    def warn(self, code: str, message: str) -> None:
        """Attaches a warning to the task. Thread-safe."""
        with self.lock:
            if message in self._warned or len(self._warned) >= WARNINGS_MAX:
                return
            self._warned |= {message}
        message = printable(message, 1_000)
        log.warning("task %s %s: %s (%s)", self.assignment.get("task_type"), self.key[0], message, code)
        self.progress.log(f"{code}: {message}", "warning")
        call_on(self.requests.loop, self.ensure_replay().journal.warn, code, message)

    def doubt(self, code: str, message: str) -> None:
        """Reports that the replay may be incorrect. This fails the task under strict replay and adds a warning otherwise.
        Thread-safe.
        """
        if self.strict_replay:
            call_on(self.requests.loop, self.ensure_replay().refuse, code, message)
        else:
            self.warn(code, message)

    def caution(self, code: str, message: str) -> None:
        """Reports a risk that correct programs can have too. It fails the task only with `fail_on_warnings`. Thread-safe."""
        (self.doubt if self.fails_on_warnings else self.warn)(code, message)

    def unawaited_call(self, *, even_excused: bool = False) -> str:
        """Returns an error message for a durable call that was never awaited, or an empty string if there is none.

        Calls made before an error or a cancellation are ignored unless `even_excused` is true.
        """
        errors = len(self.ensure_replay().ledger.outcomes)
        call = next((call for call, seen in list(self.unawaited.items()) if seen == errors or even_excused), None)
        return "" if call is None else f"{call.title} was never awaited, so it did not run. Put `await` before the call"

    async def pause(self, seconds: float) -> None:
        """Waits before a step is retried. `TaskEnvironment` replaces this method to skip the delay."""
        await asyncio.sleep(seconds)

    # ---- keeping a waiting function in memory ---------------------------------------------------

    @contextlib.contextmanager
    def needs_replay(self) -> Iterator[None]:
        """Marks a block in which the task function holds something that is valid only for the current attempt, such as a lock.

        If the task waits inside the block, the function cannot be kept in memory, because it would resume in a new attempt. It is
        unwound and replayed instead.
        """
        self._replays_needed += 1
        try:
            yield
        finally:
            self._replays_needed -= 1

    def note_use_of_attempt(self) -> None:
        """Notes that the function has read a value that is only valid for this attempt, such as `ctx.fence`."""
        if self.step is None:
            self._replays_needed += 1

    def try_to_keep(self, suspension: Suspended) -> bool:
        if self.keep is None or self._replays_needed:
            return False
        self.is_kept = True
        self.keep(suspension)
        return True

    def resume(self, assignment: Mapping[str, Any], wake: Callable[[], None]) -> None:
        """Resumes a function that was kept in memory, as part of the task's next attempt."""
        assert self.replay is not None
        self.replay.history.notes["cost_counted_until"] = self.cost_counted_until()
        if isinstance(assignment.get("checkpoint"), OffloadedValue):
            # The assignment only refers to a blob that holds the checkpoint. The function has already loaded or saved that same
            # checkpoint, so do not fetch it again.
            assignment = {**assignment, "checkpoint": self.assignment.get("checkpoint")}
        self._take_attempt(assignment, wake)
        self.is_kept = self.is_over_budget = self._has_confirmed_start = False
        self.replay.ledger.moved_at = self.requests.loop.time()
        self.replay.journal.refresh()

    def evict(self) -> None:
        """Unwinds a function that was kept in memory. The next attempt replays it from the start."""
        if self.is_kept and self.replay is not None:
            self.is_kept, self.keep = False, None
            self.replay.end(Suspended({"await": {}}))

    # ---- checkpoints and cost -------------------------------------------------------------------

    def read_checkpoint(self) -> Any:
        if self.saved_checkpoint is not None:
            return decode(self.saved_checkpoint)
        checkpoint, self.has_read_checkpoint = self.assignment.get("checkpoint"), True
        if checkpoint is not None and self.resumed_from is None:
            self.resumed_from = self._checkpoint_digest = self._digest_of(checkpoint)
        return checkpoint

    def save_checkpoint(self, checkpoint: bytes) -> Future[None]:
        self.saved_checkpoint, self._checkpoint_digest = checkpoint, None
        reads = self.read_revisions() if self.reads and self.requests.machine_version >= CONSTRAINTS_VERSION else None
        self._unconfirmed_report = self.progress.save(checkpoint, reads)
        return self._unconfirmed_report

    def is_resuming_from(self, checkpoint: bytes) -> bool:
        """Returns whether the function has resumed from this checkpoint, and has reached none of the records that follow it."""
        if (
            self.resumed_from is None
            or self.saved_checkpoint is not None
            or self._digest_of(decode(checkpoint)) != self.resumed_from
        ):
            return False
        replay = self.ensure_replay()
        following = [one for one in replay.history.entries.values() if "saved" in one.notes or "in_loop" in one.notes]
        return bool(following) and all(one.id in replay.ledger.matcher.unclaimed for one in following)

    def begin_anew(self, checkpoint: bytes) -> None:
        """Resets the state after `forget_steps` has replaced the journal with a checkpoint."""
        self.saved_checkpoint, self._checkpoint_digest, self.old_answers = checkpoint, None, ()
        self.key_reads.clear()
        self.progress.has_saved, self.forgotten_at = False, checkpoint if self.checks_replay else None

    def checkpoint_digest(self) -> str | None:
        if self._checkpoint_digest is None and self.saved_checkpoint is not None:
            self._checkpoint_digest = self._digest_of(decode(self.saved_checkpoint))
        return self._checkpoint_digest

    def _digest_of(self, checkpoint: Any) -> str:
        """Returns the stable digest of a checkpoint, unless an earlier release has recorded steps under its fingerprint."""
        inputs = Inputs(checkpoint)
        fingerprint, stable = inputs.fingerprint, inputs.stable
        is_recorded = self.replay is not None and self.replay.ledger.matcher.has_checkpoint(fingerprint)
        return fingerprint if stable is None or is_recorded else stable.digest

    def pending_report(self) -> Future[None] | None:
        """Returns a future that must complete before the next journal entry is written, or None if there is nothing to wait for.

        The future completes when the cluster has stored the latest checkpoint, or has recorded the start of a prefetched attempt.
        """
        if "clone_of" in self.assignment:
            raise TaskFailed(
                "clone_has_steps",
                "this speculative copy of a slow task was stopped because the task uses steps, which only the original attempt "
                "can record. No action is needed; the original attempt continues.",
                retryable=False,
            )
        if "after" in self.assignment and not self._has_confirmed_start:
            self._has_confirmed_start, self._unconfirmed_report = True, self.progress.sync()
        report = self._unconfirmed_report
        if report is not None and report.cancelled():
            report = self._unconfirmed_report = self.progress.sync()
        return None if report is None or report.done() else report

    def add_cost(self, amounts: Mapping[str, int], *, is_observed: bool = False) -> None:
        """Adds a cost that the function has reported, or that the SDK has observed in a provider's response.

        Both may describe the same request, so the larger of the two totals is charged. `unreported` holds their difference.
        """
        step, sign = self.step, 1 if is_observed else -1
        is_counted = step is None and not is_observed and self._is_cost_counted()
        is_doubtful = False
        with self.lock:
            cost, unreported = (self.cost, self._unreported) if step is None else (step.cost, step.unreported)
            for unit, amount in amounts.items():
                covered = max(0, -sign * unreported.get(unit, 0))
                cost[unit] = cost.get(unit, 0) + (0 if is_counted else max(0, amount - covered))
                unreported[unit] = unreported.get(unit, 0) + sign * amount
                if step is None and not is_observed and amount and covered and self._expected_reports:
                    is_doubtful |= amount != covered and (unit, amount) not in self._expected_reports
                if step is not None and step.may_be_reported:
                    around = self._unreported if step.outer is None else step.outer.unreported
                    around[unit] = around.get(unit, 0) + amount
        if is_doubtful:
            reason = "ctx.add_cost was taken as a report of model requests that earlier steps have paid for, although the amounts"
            self.warn("cost_repeated", f"{reason} differ. If it reports another cost, call it inside a step of its own.")

    def expect_report(self, step: DurableCall | None, amounts: Mapping[str, int]) -> None:
        """Notes a cost that a finished step has paid, and that the enclosing `step` or the task function may report again."""
        with self.lock:
            unreported = self._unreported if step is None else step.unreported
            for unit, amount in amounts.items():
                unreported[unit] = max(0, unreported.get(unit, 0)) + amount
            self._expected_reports.update(amounts.items())

    def add_unrecorded_cost(self, amounts: Mapping[str, int]) -> None:
        """Adds the cost of a step execution that was not recorded to the attempt's own cost."""
        with self.lock:
            for unit, amount in amounts.items():
                self.cost[unit] = self.cost.get(unit, 0) + amount

    def _is_cost_counted(self) -> bool:
        """Returns whether the current `add_cost` call is only being replayed, so that its cost must not be charged again.

        Returns False if the function has just done I/O outside a step or has resumed from a checkpoint. In those cases the paid
        work really was done again.
        """
        replay = self.replay
        if replay is None or (self.resumed_from is not None and not replay.ledger.delivered):
            return False
        was_passed: bool = replay.ledger.delivered <= replay.history.notes.get("cost_counted_until", -1)
        if was_passed and self.has_done_io and replay.is_replaying:
            reason = "ctx.add_cost was counted again during a replay, because it follows I/O or a timer outside a step"
            self.warn("cost_repeated", f"{reason}. Move the paid call and its add_cost into a step")
        return was_passed and not self.has_done_io

    def cost_counted_until(self) -> int:
        replay = self.ensure_replay()
        return int(max(replay.ledger.delivered, replay.history.notes.get("cost_counted_until", 0)))

    def enforce_budget(self, error: BaseException) -> None:
        """Ends the attempt if the error reports an exhausted budget inside a `ctx.enforce_budget` block. Thread-safe."""
        if not (enforces_budget.get() and is_budget_exhausted(error)):
            return
        # The step's function may catch the budget error and return a result anyway. That result must not be recorded.
        if (step := self.step) is not None:
            step.is_cut_off = True
            step.cut_off_outer_steps()
        call_on(self.requests.loop, self.ensure_replay().end, error)

    def read_revisions(self) -> dict[str, int]:
        return self.reads.copy()  # This is atomic, so it needs no lock.

    def rest_on(self, reads: Mapping[str, int]) -> None:
        """Adds the keys that recorded steps depend on, with the revisions at which they were read."""
        with self.lock:
            self.reads.update(reads)

    def account(self, wire: dict[str, Any]) -> None:
        """Adds the attempt's cost to its final report. For a completed attempt, also adds the revisions of the keys it read."""
        if self.cost:
            wire["cost"] = dict(self.cost)
        if self.reads and wire["status"] == "completed":
            wire["read_revisions"] = dict(self.reads)

    # ---- stopping -------------------------------------------------------------------------------

    @property
    def is_interrupted(self) -> bool:
        """Whether the agent has asked the task function to stop.

        Steps and waits that are cancelled by such a stop are not recorded as cancelled in the journal.
        """
        return self.is_cancelled or bool(self.lost_reason)

    @property
    def stopping(self) -> threading.Event:
        with self.lock:
            if self._stopping is None:
                self._stopping = threading.Event()
        if self.is_interrupted:
            self._stopping.set()
        return self._stopping

    def ask_to_stop(self) -> None:
        """Handles a request to cancel the task. Must be called on the agent's event loop."""
        if self.is_interrupted:
            return
        self.is_cancel_pending = True
        if self.replay is not None and self.replay.is_replaying:
            self.replay.wake()
        else:
            self.deliver_cancel()

    def deliver_cancel(self) -> None:
        """Interrupts an async function at its next `await`, and a plain one at its next durable call."""
        if self.is_cancelled:
            return
        self.is_cancel_pending, self.is_cancelled = False, True
        self._note_stop()
        if self.root is not None and not self.watches_cancel:
            self.root.cancel()
        elif (
            self.replay is not None
            and not self.watches_cancel
            and any(
                one.stage is Stage.NEW or not one.work or one.activity is Activity.HELD_BACK for one in self.replay.ledger.pending
            )
        ):
            self._has_raised_cancel = True
            self.replay.cancel_waits()
        if self.replay is not None:
            self.replay.wake()

    def raise_cancel_once(self) -> None:
        """Raises Cancelled in a plain function, but only once, so that the function can still run cleanup steps."""
        if self.is_cancelled and self.root is None and not self.watches_cancel and not self._has_raised_cancel:
            self._has_raised_cancel = True
            raise Cancelled(f"task {self.key[0]} was cancelled")

    def lose(self, reason: str = "") -> None:
        """Marks the attempt as lost. This is permanent, even if the cluster assigns the same attempt to this agent again."""
        self.lost_reason = reason or "the cluster revoked it"
        self._note_stop()
        if self.replay is not None and self.root is None:
            call_on(self.requests.loop, self.replay.end, self._lease_lost())

    def _note_stop(self) -> None:
        with self.lock:
            if self._stopping is not None:
                self._stopping.set()

    def _lease_lost(self) -> LeaseLost:
        return LeaseLost(
            f"this agent no longer holds task {self.key[0]} (epoch "
            f"{self.key[1]}){self.lost_reason and ': ' + self.lost_reason}. Stop working on it, because its result would "
            "be rejected."
        )

    def check_held(self) -> None:
        """Raises LeaseLost if the cluster has revoked the attempt."""
        if self.lost_reason:
            raise self._lease_lost()

    def check(self) -> None:
        self.check_held()
        held = self.lease.state(self.key, lease_clock())
        if held is LeaseState.SUSPENDED:
            raise LeaseSuspended(
                f"this agent no longer holds task {self.key[0]} (epoch {self.key[1]}) because it cannot reach the cluster. "
                "Stop working on it; the task will run again."
            )
        if held is not LeaseState.HELD:
            raise self._lease_lost()
        if self.is_cancel_pending and not self.is_replaying:
            call_on(self.requests.loop, self.deliver_cancel)
        if self.is_cancelled:
            self._has_raised_cancel = True
            raise Cancelled(f"task {self.key[0]} was cancelled")

    def note_start_confirmed(self) -> None:
        """Called when the cluster has accepted a write of this attempt, which also records the attempt's start."""
        self.confirm_start = None

    def is_held(self) -> bool:
        """Returns whether `wait_until_held` would return at once."""
        return self.confirm_start is None and not self.lost_reason and self.lease.is_held(self.key, lease_clock())

    async def wait_until_held(self) -> None:
        """Waits until the cluster has confirmed the attempt's start and the lease is not suspended.

        A step must not cause side effects before then, because the cluster may give the task to another agent, which would run
        and pay for the same step.
        """
        self.check_held()
        if self.confirm_start is not None:
            if (confirmed := self.confirm_start(self.key)) is not None:
                await confirmed
            self.confirm_start, self._has_confirmed_start = None, True
            self.check_held()
        while self.lease.state(self.key, lease_clock()) is LeaseState.SUSPENDED:
            await asyncio.sleep(LEASE_POLL_S)
            self.check_held()
