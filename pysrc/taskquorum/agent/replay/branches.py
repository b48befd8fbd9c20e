"""Tracks when the coroutines of a task function run and what they are waiting for.

A branch is the task function itself, an asyncio task that it has started, or the function of a running step. The replay engine
uses branches to detect when the function has finished reacting to an outcome, and whether one branch is still working while the
others wait for durable calls.
"""

from __future__ import annotations

import asyncio
import functools
import types
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, ContextVar
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from taskquorum.agent.exceptions import Suspended, TaskFailed
from taskquorum.agent.mistakes import warn_about_blocking
from taskquorum.agent.replay.lineage import Lineage
from taskquorum.agent.runtime import interpreter
from taskquorum.agent.runtime.callers import EngineFuture, running_loop
from taskquorum.agent.runtime.interpreter import Awaited
from taskquorum.agent.runtime.timers import Timer
from taskquorum.agent.step_inputs.digests import Digests

if TYPE_CHECKING:
    from taskquorum.agent.replay.call import DurableCall

WORKING_S: Final = 30.0
"""Maximum seconds to delay suspending a task while one of its coroutines awaits a timer, a thread or a stream.

The time is measured from the last journal activity.
"""
UNCLEAR_S: Final = 1.0
"""Maximum seconds to delay suspending a task while one of its coroutines awaits an event, a queue or an unknown future.

The delay is short, because such a coroutine is often just waiting for another coroutine of the same task.
"""

BLOCKING_S: Final = 1.0
"""The agent logs a warning if a task's coroutine blocks the event loop for more than this many seconds."""
QUIET_TURNS: Final = 4
"""A task function counts as idle when none of its coroutines has run for this many event loop iterations."""

running_step: ContextVar[DurableCall | None] = ContextVar("taskquorum_step", default=None)
"""The step that the current code is running in."""


class Blocked(NamedTuple):
    """Describes the timer or I/O that a coroutine of a task function is waiting for, and how long it may delay a suspension."""

    patience_s: float = 0.0
    wakes_at: float | None = None
    """The event loop time at which the branch's `asyncio.sleep` finishes."""
    timeout: Timer | None = None
    """The branch's earliest asyncio timeout."""

    @property
    def expires_at(self) -> float | None:
        return None if self.timeout is None else self.timeout.when


class Turn:
    """Encloses everything that follows from one outcome, so that any other wake-up is known to come from outside the task.

    The event loop runs callbacks in the order in which they were scheduled. Whatever is scheduled between two markers therefore
    runs between them, and each marker schedules itself again for the next iteration.
    """

    __slots__ = ("_branches", "_context", "_goes_on", "_loop", "quiet")

    def __init__(self, branches: Branches, loop: asyncio.AbstractEventLoop) -> None:
        self._branches = branches
        self._loop = loop
        self._context = Context()
        self._goes_on = True
        self.quiet = 0
        loop.call_soon(self._enter, context=self._context)

    def close(self) -> None:
        self._loop.call_soon(self._leave, context=self._context)

    def _enter(self) -> None:
        self._branches.turn = self
        self._goes_on = self.quiet < QUIET_TURNS
        self.quiet = self.quiet + 1
        if self._goes_on:
            self._loop.call_soon(self._enter, context=self._context)

    def _leave(self) -> None:
        self._branches.turn = None
        if self._goes_on:
            self.close()


class Branches:
    """The unfinished coroutines ("branches") of one task function. Used only on the agent's event loop."""

    function: Callable[..., Any] | None = None
    turn: Turn | None = None
    spawned = 0
    """Number of live branches that the function has started as asyncio tasks."""
    runs = 0
    """Counts how often code outside steps has been resumed."""
    around_timed_run: Callable[[Branch], Callable[[], None]] | None = None
    """Is called before a timer or I/O resumes a branch, and returns a function to call when the branch waits again."""
    has_old_names = False
    """True if the journal comes from a release in which `asyncio.wait_for` on Python 3.11 started a branch of its own."""

    def __init__(self, task_type: str) -> None:
        self.task_type = task_type
        self.live: dict[Branch, None] = {}
        self.outside_steps = 0
        """Number of live branches that were started outside any step."""
        self.running: Branch | None = None
        self.has_ended_one = False
        """True if a coroutine of the task has just finished, so the coroutines that await it may be about to run.

        The replay engine resets the flag.
        """
        self.is_abandoned = False
        """True if the event loop has stopped and the garbage collector is closing the function's coroutines."""
        self.on_run: Callable[[Branch], None] | None = None
        self.origins: set[str] = set()
        """The `Lineage.origin` of every branch that has started."""

    @functools.cached_property
    def digests(self) -> Digests:
        return Digests(self.function)

    def has_pending_timer(self) -> bool:
        """Returns whether any of the function's coroutines is asleep or inside an asyncio timeout."""
        return any(timer.is_pending for branch in self.live for timer in branch.timers)

    def root_frames(self) -> list[types.FrameType]:
        """Returns the stack frames of the task function's own coroutine. The list is empty for a plain function."""
        root = next(iter(self.live), None)
        return [] if root is None else interpreter.frames_of(root._inner)


class Branch(Coroutine[Any, Any, Any]):
    """Wraps one coroutine of a task function, so that the replay engine can observe it."""

    __slots__ = (
        "_branches",
        "_inner",
        "_interruption",
        "_opened",
        "_traps_exit",
        "awaits",
        "home",
        "idle_in",
        "is_ignored",
        "lineage",
        "step",
        "then",
        "timers",
    )

    def __init__(self, inner: Any, branches: Branches, *, is_spawned: bool = False) -> None:
        """`is_spawned` is true if the task function started the coroutine as a separate asyncio task."""
        self._inner = inner
        self._branches = branches
        self._traps_exit = is_spawned
        self.step = self.home = running_step.get()
        """`step` is the step that the branch is currently in. `home` is the step in which the branch was started."""
        self.awaits: Any = None
        self._interruption: BaseException | None = None
        self.is_ignored = False
        """True if the replay has timed out waiting for this coroutine. It then counts as background work and is not waited for
        again.
        """
        self.idle_in: asyncio.Task[Any] | None = None
        """The branch's asyncio task, if a timer or I/O has woken the branch since its last durable call."""
        self.timers: list[Timer] = []
        self.then: Callable[[], None] | None = None
        """A callback that is called once, the next time the coroutine has run and starts to wait again."""
        self._opened: Turn | None = None
        self.lineage: Lineage = self._descend_from(branches.running) if is_spawned else Lineage()
        branches.live[self] = None
        branches.outside_steps += self.home is None
        branches.spawned += is_spawned

    def _descend_from(self, parent: Branch | None) -> Lineage:
        branches = self._branches
        if parent is None:
            return Lineage().child(self._inner)
        if parent._opened is None and branches.turn is None:
            parent._opened = Turn(branches, asyncio.get_running_loop())
        return parent.lineage.child(self._inner)

    def _note_wake_up(self) -> None:
        branches = self._branches
        lineage = self.lineage
        branches.runs += self.home is None
        if branches.turn is not None:
            branches.turn.quiet = 0
        if lineage.is_starting:
            lineage.start(self._inner, branches.digests)
            if lineage.origin:
                branches.origins.add(lineage.origin)
        else:
            lineage.wake(follows_outcome=branches.turn is not None)
            lineage.was_queued = not self.only_reads_model and self.awaited_semaphore is not None

    def send(self, value: Any = None, thrown: tuple[Any, ...] = ()) -> Any:
        """Resumes the coroutine with `value`, or with the exception that the arguments in `thrown` describe."""
        branches = self._branches
        before, branches.running = branches.running, self
        if branches.spawned or self.lineage.is_timed:
            self._note_wake_up()
        if branches.on_run is not None:
            branches.on_run(self)
        if self._interruption is not None:
            thrown = thrown or (self._interruption,)
            self._interruption = None
        afterwards = branches.around_timed_run(self) if branches.around_timed_run and branches.turn is None else None
        resumed_at = monotonic()
        try:
            self.awaits = self._inner.throw(*thrown) if thrown else self._inner.send(value)
        except BaseException as error:
            self._end()
            if self._traps_exit and isinstance(error, Suspended) and (task := asyncio.current_task()) is not None:
                # Retrieve the exception, so that asyncio does not log it as never retrieved.
                task.add_done_callback(asyncio.Task.exception)
            # Both hold the exception, whose traceback holds this frame.
            task = None
            thrown = ()
            if self._traps_exit and isinstance(error, SystemExit | KeyboardInterrupt):
                # asyncio would propagate these exceptions to the event loop, which would stop the agent.
                call = f"sys.exit({error})" if isinstance(error, SystemExit) else "KeyboardInterrupt"
                raise TaskFailed(
                    type(error).__name__,
                    f"an asyncio task started by the task function exited with {call}. Return a value or raise an ordinary "
                    "exception instead.",
                ) from error
            raise
        finally:
            branches.running = before
            if afterwards is not None:
                afterwards()
            if self._opened is not None:
                self._opened.close()
                self._opened = None
            if monotonic() - resumed_at > BLOCKING_S:
                warn_about_blocking(branches.task_type)
        self.step = running_step.get()
        if self.then is not None:
            then, self.then = self.then, None
            then()
        return self.awaits

    # A method that called `send` would add a frame to the traceback of the StopIteration with which every coroutine ends.
    __next__ = send

    def interrupt_gather(self, error: BaseException) -> None:
        """Arranges for `error` to be raised in the branch if it is waiting in `asyncio.gather`.

        With `return_exceptions=True`, gather would otherwise return the exception that stops the attempt as if it were a result.
        """
        if interpreter.is_gather(self.awaits) and not self.awaits.done() and (self.step is None or self.step.inner):
            self._interruption = error

    def _end(self) -> None:
        self.awaits = self.idle_in = self.then = None  # A finished future or asyncio task holds its result.
        branches = self._branches
        if self in branches.live:
            del branches.live[self]
            if self._traps_exit:
                branches.spawned -= 1
                self.lineage.end()
            if self.timers and branches.live:  # The branch may have rescheduled the timeout of a block that encloses it.
                next(iter(branches.live)).timers += [one for one in self.timers if one.is_pending and one.is_reschedulable]
            if self.home is None:
                branches.outside_steps -= 1
                branches.has_ended_one = True

    def throw(self, *error: Any) -> Any:
        return self.send(None, error)

    def close(self) -> None:
        self._end()
        self._branches.is_abandoned |= running_loop() is None
        self._inner.close()

    def __await__(self) -> Generator[Any, None, Any]:
        return self

    def __iter__(self) -> Branch:
        return self

    def __getattr__(self, name: str) -> Any:
        """Forwards attributes such as `cr_frame`, which asyncio reads when it displays a task."""
        return getattr(self._inner, name)

    @property
    def only_reads_model(self) -> bool:
        """Whether the branch is in a model's request without durable calls. Its locks and timers cannot affect a replay."""
        step = self.step
        return step is not None and step.is_sending and step.counts is None

    @property
    def awaits_engine(self) -> bool:
        return isinstance(self.awaits, EngineFuture) and not self.awaits.done()

    @property
    def coroutine(self) -> Any:
        return self._inner

    @property
    def awaited_semaphore(self) -> Any:
        return interpreter.awaited_semaphore(self._inner) if type(self.awaits) is asyncio.Future else None

    @property
    def is_heartbeat(self) -> bool:
        """Whether this coroutine looks like a background loop: it wakes up without starting steps or waits, and nothing awaits
        it.
        """
        return self.idle_in is not None and self._traps_exit and not interpreter.is_awaited(self.idle_in)

    @property
    def is_in_block(self) -> bool:
        """Whether the branch is inside a `with` block, and so may hold a resource that other tasks need."""
        return interpreter.is_in_block(self._inner)

    def blocked(self) -> Blocked:
        """Returns how long the branch may delay a suspension, which depends on what it is awaiting."""
        awaits = self.awaits
        if awaits is None or awaits.done():
            return Blocked(WORKING_S)
        awaited = interpreter.wait_of(self._inner)
        timers = [one for one in self.timers if one.is_pending and (one.future is None or one.future is awaits)]
        sleep = next((one for one in timers if one.future is awaits and awaited is not Awaited.BRANCHES), None)
        if isinstance(awaits, EngineFuture | asyncio.Task) or interpreter.is_gather(awaits) or awaited is Awaited.BRANCHES:
            patience_s = 0.0
        elif awaited is Awaited.UNCLEAR or (sleep is not None and self.is_heartbeat):
            patience_s = UNCLEAR_S
        else:
            patience_s = WORKING_S
        timeout = min((one for one in timers if one is not sleep), key=lambda one: one.when, default=None)
        return Blocked(patience_s, None if sleep is None else sleep.when, timeout)
