"""The private state behind a task's `Context`: the running function, and the parts that it shares with the replay engine."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import logging
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from taskquorum.agent.attempt.emitting import Emitter
from taskquorum.agent.attempt.hold import Hold
from taskquorum.agent.attempt.key_turns import KeyTurns
from taskquorum.agent.attempt.progress import Progress
from taskquorum.agent.attempt.release import release_steps
from taskquorum.agent.attempt.session_changes import SessionChanges
from taskquorum.agent.exceptions import Cancelled, Suspended, is_budget_exhausted
from taskquorum.agent.replay.branches import Branches, running_step
from taskquorum.agent.replay.call import Activity, Stage
from taskquorum.agent.replay.checkpoints import Checkpoints
from taskquorum.agent.replay.costs import Costs
from taskquorum.agent.replay.engine import Replay
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.host import Requests
from taskquorum.agent.replay.ledger import Phase
from taskquorum.agent.replay.lineage import Lineage
from taskquorum.agent.replay.strictness import Strictness
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.runtime.callers import Reply, call_on, running_loop
from taskquorum.common.blob import OffloadedValue
from taskquorum.common.lease import Key, Lease
from taskquorum.common.offloading import BlobAccess

if TYPE_CHECKING:
    from taskquorum.agent.replay.call import DurableCall
    from taskquorum.agent.replay.history import Entry
    from taskquorum.client.locks import Lock
    from taskquorum.client.task import Submitted
    from taskquorum.common.arrays import Packed
    from taskquorum.common.output import Event

T = TypeVar("T")


enforces_budget: contextvars.ContextVar[bool] = contextvars.ContextVar("taskquorum_enforces_budget", default=False)
"""True inside a `ctx.enforce_budget` block."""

log = logging.getLogger("taskquorum.agent")


class AttemptRequests(Requests, Protocol):
    """All requests of a `Context`. `AgentRequests` documents them, and the test tools have stand-ins."""

    def expand(self, state: AttemptState, body: dict[str, Any]) -> Future[Submitted]: ...
    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]: ...
    def read(self, state: AttemptState, key: str) -> Future[tuple[Any, int]]: ...
    def spend(self, state: AttemptState, cost: dict[str, int]) -> Future[None]: ...
    def emit(self, key: Key, item: str | Event, step: str = "", begins: bool = False) -> None: ...
    @property
    def send_output(self) -> Callable[[Key], None]: ...
    def lock(self, state: AttemptState, name: str, body: dict[str, Any], tenant: str | None, timeout_s: float | None) -> Lock: ...


class _OnFirstUse[T]:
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
        self.counts = Counter[tuple[str, int]]()
        self.replayed: dict[str, Entry] = {}
        """The record that the latest read in each place has used."""
        self.unsaved: dict[str, dict[str, tuple[dict[str, Any], bytes]]] = {}
        """For each key, the record and the value of its latest read in each place."""
        self.settled: set[str] = set()
        """The keys that the run has read, and that it or a descendant has then overwritten."""
        self.settled_replays = 0
        """Number of settled reads that the run has replayed."""
        self.has_forgotten = False
        """True once the run has called `forget_steps`, after which the cluster no longer watches the earlier reads."""

    def clear(self) -> None:
        self.has_forgotten = True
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
    pause: Callable[[float], Awaitable[None]] = staticmethod(asyncio.sleep)
    """The function that waits before a step is retried. In tests, `TaskEnvironment` replaces it to skip the delay."""
    may_suspend = True
    """Whether the task may be suspended. False if a test calls the task function directly, because nothing could replay it."""
    has_maps = True
    """False if the journal is kept in memory, where a long `ctx.gather` has an entry for each child."""
    times_out_at = float("inf")
    """The monotonic time at which the attempt exceeds its `run_ms`."""
    records_inputs = False
    """Whether steps record their arguments, unless a `ctx.record_inputs` block says otherwise."""
    fails_on_warnings = checks_replay = False
    log_level: int | None = None
    """The lowest level of the `logging` records that are copied to the task's log, or None to copy none."""
    forgotten_at: bytes | None = None
    """With `checks_replay`, the checkpoint that this run has last saved with `forget_steps`."""
    version = ""
    version_wait_s = 0.0
    is_kept = has_expanded = False
    unawaited_expansions: tuple[Reply[Any], ...] = ()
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
    changed_key: str | None = None
    """A key that someone else has changed between two reads of the task."""
    is_over_budget = False
    has_done_io = False
    """True if the task function has awaited its own I/O or timer since it last received the outcome of a step or wait."""
    session_changes: SessionChanges | None = None
    quality: float | None = None
    """The function's rating of its result. It outlasts an attempt if the function is kept in memory."""
    recorded_maps: list[Entry] | None = None
    """The entries of long `ctx.gather` calls that the journal had at this attempt's first `ctx.gather`."""
    packed_result: Packed | None = None
    """The result of a function whose return type declares an array."""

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
    key_turns = _OnFirstUse(KeyTurns)
    costs = _OnFirstUse(Costs)
    _emitter: Emitter | None = None
    _stopping: threading.Event | None = None
    _replays_needed = 0
    _has_raised_cancel = False

    def __init__(
        self,
        assignment: Mapping[str, Any],
        lease: Lease,
        wake: Callable[[], None],
        requests: AttemptRequests | None,
        strict_replay: bool | None,
    ) -> None:
        self.strict_replay = strict_replay
        """The agent's option, or None if it is not set."""
        self.strictness = Strictness.LENIENT if strict_replay is False else Strictness.FULL
        """The replay engine lowers this if the task began leniently."""
        self._requests = requests
        self.hold = Hold(lease)
        self.checkpoints = Checkpoints()
        self.branches = Branches(str(assignment.get("task_type")))
        self.old_answers: Sequence[Mapping[str, Any]] = assignment.get("answers") or ()
        """Answers to questions that an earlier release stored outside the journal."""
        self._on_caught_up: list[Callable[[], None]] = []
        self._first_assignment = assignment
        self._take_attempt(assignment, wake)

    def _take_attempt(self, assignment: Mapping[str, Any], wake: Callable[[], None]) -> None:
        self.assignment = assignment
        self.progress = Progress(wake)
        """Collects the attempt's progress, log lines and checkpoints until they are sent."""
        self.hold.take(assignment, self.progress)
        self.key = self.hold.key
        self.tenant = self.hold.tenant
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
    def blobs(self) -> BlobAccess:
        return self.requests.blobs(self.tenant)

    def run_as_main_thread(self, function: Callable[..., T], *arguments: Any) -> T:
        self.main_thread = threading.current_thread()
        return function(*arguments)

    def release(self) -> None:
        """Drops the large values of a function that has finished, if this state is part of a reference cycle (see release.py)."""
        self.keep = None  # The callback refers to the attempt.
        if self.replay is not None or self._emitter is not None:
            small = dict(self.assignment)
            for name in ("task_data", "inputs", "checkpoint"):
                small.pop(name, None)
            self.assignment = self._first_assignment = small
            self.session_changes = None
            if self.checkpoints.saved is not None:
                self.checkpoints.saved = b"null"
        if self.replay is not None:
            release_steps(self.replay)

    # ---- replay ---------------------------------------------------------------------------------

    def ensure_replay(self) -> Replay:
        if self.replay is None:
            with self.lock:
                self.replay = self.replay or Replay(self, self.hold, self.costs, self.checkpoints)
        return self.replay

    @property
    def step(self) -> DurableCall | None:
        """The step of this attempt that the calling code is running in, or None outside a step."""
        step = running_step.get()
        return step if step is not None and self.replay is not None and step.state is self else None

    @property
    def lineage(self) -> Lineage | None:
        """The branch that the calling code is running in, or None in a thread."""
        branch = self.branches.running if running_loop() is self.requests.loop else None
        return None if branch is None else branch.lineage

    @property
    def is_replaying(self) -> bool:
        return self.replay is not None and self.replay.is_replaying

    @property
    def keeps_partial_work(self) -> bool:
        return self.replay is not None and self.replay.finishing is not None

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
        self.hold.journal_revision = 0
        if self.replay is not None:
            self.replay.journal.announced = last_number
            if self.replay.ledger.phase is not Phase.LOADING and last_number > self.replay.history.last_number:
                self.replay.wake()

    @property
    def warnings(self) -> WarningSink:
        return self.ensure_replay().warnings

    def log_warning(self, code: str, message: str) -> None:
        log.warning("task %s %s: %s (%s)", self.assignment.get("task_type"), self.key[0], message, code)
        self.progress.log(f"{code}: {message}", "warning")

    def unawaited_call(self, *, even_excused: bool = False) -> str:
        """Returns an error message for a durable call that was never awaited, or an empty string if there is none.

        Calls made before an error or a cancellation are ignored unless `even_excused` is true.
        """
        errors = len(self.ensure_replay().ledger.outcomes)
        call = next((call for call, seen in list(self.unawaited.items()) if seen == errors or even_excused), None)
        return "" if call is None else f"{call.title} was never awaited, so it did not run. Put `await` before the call"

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
        self.replay.history.notes["cost_counted_until"] = self.replay.ledger.cost_counted_until
        self.costs.own = {}
        if isinstance(assignment.get("checkpoint"), OffloadedValue):
            # The assignment only refers to a blob that holds the checkpoint. The function has already loaded or saved that same
            # checkpoint, so do not fetch it again.
            assignment = {**assignment, "checkpoint": self.assignment.get("checkpoint")}
        self._take_attempt(assignment, wake)
        self.is_kept = self.is_over_budget = False
        self.replay.ledger.moved_at = self.requests.loop.time()
        self.replay.journal.load_changes()

    def evict(self) -> None:
        """Unwinds a function that was kept in memory. The next attempt replays it from the start."""
        if self.is_kept and self.replay is not None:
            self.is_kept = False
            self.keep = None
            self.replay.end(Suspended({"await": {}}))

    # ---- checkpoints and cost -------------------------------------------------------------------

    def save_checkpoint(self, checkpoint: bytes) -> Future[None]:
        self.checkpoints.note_saved(checkpoint)
        reads = self.hold.reads.copy() if self.hold.reads else None
        self.hold.unconfirmed_report = report = self.progress.save(checkpoint, reads)
        return report

    def begin_anew(self, checkpoint: bytes) -> None:
        """Resets the state after `forget_steps` has replaced the journal with a checkpoint."""
        self.checkpoints.note_saved(checkpoint)
        self.old_answers = ()
        self.key_reads.clear()
        self.progress.has_saved = False
        self.forgotten_at = checkpoint if self.checks_replay else None

    def add_cost(self, amounts: Mapping[str, int], *, is_observed: bool = False) -> None:
        """Adds a cost that the function has reported, or that the SDK has observed in a provider's response."""
        step = self.step
        if step is None and not is_observed and self.replay is not None and self.replay.mode.is_rerun:
            return  # The function reports the cost of steps that were reused for free.
        is_counted = step is None and not is_observed and self._is_cost_counted()
        if self.costs.add(step, amounts, is_observed=is_observed, is_counted=is_counted):
            reason = "ctx.add_cost was taken as a report of model requests that earlier steps have paid for, although the amounts"
            self.warnings.warn("cost_repeated", f"{reason} differ. If it reports another cost, call it inside a step of its own.")

    def _is_cost_counted(self) -> bool:
        """Returns whether the current `add_cost` call is only being replayed, so that its cost must not be charged again.

        Returns False if the function has just done I/O outside a step or has resumed from a checkpoint. In those cases the paid
        work really was done again.
        """
        replay = self.replay
        if replay is None or (self.checkpoints.resumed_from is not None and not replay.ledger.delivered):
            return False
        was_passed: bool = replay.ledger.delivered <= replay.history.notes.get("cost_counted_until", -1)
        if was_passed and self.has_done_io and replay.is_replaying:
            reason = "ctx.add_cost was counted again during a replay, because it follows I/O or a timer outside a step"
            self.warnings.warn("cost_repeated", f"{reason}. Move the paid call and its add_cost into a step")
        return was_passed and not self.has_done_io

    def enforce_budget(self, error: BaseException) -> None:
        """Ends the attempt if the error reports an exhausted budget inside a `ctx.enforce_budget` block. Thread-safe."""
        if not (enforces_budget.get() and is_budget_exhausted(error)) or self.keeps_partial_work:
            return
        # The step's function may catch the budget error and return a result anyway. That result must not be recorded.
        if (step := self.step) is not None:
            step.is_cut_off = True
            step.cut_off_outer_steps()
        call_on(self.requests.loop, self.ensure_replay().end, error)

    def account(self, wire: dict[str, Any]) -> None:
        """Adds the attempt's cost to its final report. For a completed attempt, also adds the revisions of the keys it read."""
        if "costs" in vars(self) and self.costs.own:
            wire["cost"] = dict(self.costs.own)
        if self.hold.reads and wire["status"] == "completed":
            wire["read_revisions"] = dict(self.hold.reads)

    # ---- stopping -------------------------------------------------------------------------------

    @property
    def is_interrupted(self) -> bool:
        """Whether the agent has asked the task function to stop.

        Steps and waits that are cancelled by such a stop are not recorded as cancelled in the journal.
        """
        return self.is_cancelled or bool(self.hold.lost_reason)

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
        if self.replay is not None and (self.replay.is_replaying or self.keeps_partial_work):
            self.replay.wake()
        else:
            self.deliver_cancel()

    def deliver_cancel(self) -> None:
        """Interrupts an async function at its next `await`, and a plain one at its next durable call."""
        if self.is_cancelled:
            return
        self.is_cancel_pending = False
        self.is_cancelled = True
        self._note_stop()
        if self.root is not None and (self.keeps_partial_work or not self.watches_cancel):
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
        self.hold.lost_reason = reason or "the cluster revoked it"
        self._note_stop()
        if self.replay is not None and self.root is None:
            call_on(self.requests.loop, self.replay.end, self.hold.lost_error())

    def _note_stop(self) -> None:
        with self.lock:
            if self._stopping is not None:
                self._stopping.set()

    def check(self) -> None:
        self.hold.check_lease()
        if self.is_cancel_pending and not self.is_replaying and not self.keeps_partial_work:
            call_on(self.requests.loop, self.deliver_cancel)
        if self.is_cancelled:
            self._has_raised_cancel = True
            raise Cancelled(f"task {self.key[0]} was cancelled")
