"""Tracks when the coroutines of a task function run and what they are waiting for.

A branch is the task function itself, an asyncio task that it has started, or the function of a running step. The replay engine
uses branches to detect when the function has finished reacting to an outcome, and whether one branch is still working while the
others wait for durable calls.
"""

from __future__ import annotations

import asyncio
import dataclasses
import types
from collections.abc import Callable, Coroutine, Generator
from contextvars import ContextVar
from hashlib import blake2b
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from taskquorum.agent import interpreter
from taskquorum.agent.callers import EngineFuture, running_loop
from taskquorum.agent.exceptions import Suspended, TaskFailed
from taskquorum.agent.interpreter import Awaited
from taskquorum.agent.mistakes import warn_about_blocking

if TYPE_CHECKING:
    from taskquorum.agent.steps.call import Call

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
_LABEL_VALUES_MAX: Final = 8

running_step: ContextVar[Call | None] = ContextVar("taskquorum_step", default=None)
"""The step that the current code is running in."""


class Blocked(NamedTuple):
    """Describes the timer or I/O that a coroutine of a task function is waiting for, and how long it may delay a suspension."""

    patience_s: float = 0.0
    wakes_at: float | None = None
    """The event loop time at which the branch's `asyncio.sleep` finishes."""
    expires_at: float | None = None
    """The event loop time at which the branch's earliest asyncio timeout expires."""


class Branches:
    """The unfinished coroutines ("branches") of one task function. Used only on the agent's event loop."""

    __slots__ = ("has_ended_one", "is_abandoned", "live", "on_run", "outside_steps", "running", "task_type")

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

    def root_frames(self) -> list[types.FrameType]:
        """Returns the stack frames of the task function's own coroutine. The list is empty for a plain function."""
        root = next(iter(self.live), None)
        return [] if root is None else interpreter.frames_of(root._inner)


class Branch(Coroutine[Any, Any, Any]):
    """Wraps one coroutine of a task function, so that the replay engine can observe it."""

    __slots__ = (
        "_branches",
        "_children",
        "_inner",
        "_interruption",
        "_label",
        "_path",
        "_traps_exit",
        "awaits",
        "home",
        "idle_in",
        "is_ignored",
        "step",
    )

    def __init__(self, inner: Any, branches: Branches, *, is_spawned: bool = False) -> None:
        """`is_spawned` is true if the task function started the coroutine as a separate asyncio task."""
        self._inner, self._branches, self._traps_exit = inner, branches, is_spawned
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
        self._children: dict[str, int] | None = None
        self._label: tuple[Branch | None, str, int] | None = None
        self._path: str | None = ""
        if is_spawned:
            self._name_after(branches.running)
        branches.live[self] = None
        branches.outside_steps += self.home is None

    def _name_after(self, parent: Branch | None) -> None:
        label, count = _describe(self._inner), 0
        if parent is not None:
            if parent._children is None or len(parent._children) > 10_000:
                parent._children = {}
            count = parent._children[label] = parent._children.get(label, -1) + 1
        self._label, self._path = (parent, label, count), None

    @property
    def path(self) -> str:
        """An identifier for the branch that is the same in every attempt. It is empty for a root branch.

        The identifier is derived from the branch's parents, its function name and its string and integer arguments.
        """
        unnamed = []
        at: Branch | None = self
        while at is not None and at._label is not None:
            unnamed.append(at)
            at = at._label[0]
        for branch in reversed(unnamed):
            assert branch._label is not None
            parent, label, count = branch._label
            text = f"{'' if parent is None else parent._path}/{label}".encode(errors="replace")
            branch._path, branch._label = f"{blake2b(text, digest_size=4).hexdigest()}.{count}", None
        return self._path or ""

    def send(self, value: Any = None, thrown: tuple[Any, ...] = ()) -> Any:
        """Resumes the coroutine with `value`, or with the exception that the arguments in `thrown` describe."""
        branches = self._branches
        before, branches.running = branches.running, self
        if branches.on_run is not None:
            branches.on_run(self)
        if self._interruption is not None:
            thrown, self._interruption = thrown or (self._interruption,), None
        resumed_at = monotonic()
        try:
            self.awaits = self._inner.throw(*thrown) if thrown else self._inner.send(value)
        except BaseException as error:
            self._end()
            if self._traps_exit and isinstance(error, Suspended) and (task := asyncio.current_task()) is not None:
                # Retrieve the exception, so that asyncio does not log it as never retrieved.
                task.add_done_callback(asyncio.Task.exception)
            task, thrown = None, ()  # Both hold the exception, whose traceback holds this frame.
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
            if monotonic() - resumed_at > BLOCKING_S:
                warn_about_blocking(branches.task_type)
        self.step = running_step.get()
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
        self.awaits = self.idle_in = None  # A finished future or asyncio task holds its result.
        branches = self._branches
        if self in branches.live:
            del branches.live[self]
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
    def awaits_engine(self) -> bool:
        return isinstance(self.awaits, EngineFuture) and not self.awaits.done()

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
        wait = interpreter.wait_of(self._inner)
        if isinstance(awaits, EngineFuture | asyncio.Task) or interpreter.is_gather(awaits) or wait.awaited is Awaited.BRANCHES:
            patience_s = 0.0
        elif wait.awaited is Awaited.UNCLEAR or (wait.wakes_at is not None and self.is_heartbeat):
            patience_s = UNCLEAR_S
        else:
            patience_s = WORKING_S
        return Blocked(patience_s, wait.wakes_at, wait.expires_at)


def _describe(coroutine: Any) -> str:
    """Returns a label for a coroutine that has not started yet, made of its name and its simple arguments.

    `asyncio.as_completed` starts coroutines in arbitrary order, so arguments identify them more reliably than start order does.
    """
    if type(coroutine) is not types.CoroutineType or coroutine.cr_frame is None:
        return ""
    values: list[Any] = []
    for value in coroutine.cr_frame.f_locals.values():
        if type(value) is dict:
            values += [one for one, _ in zip(value.values(), range(_LABEL_VALUES_MAX), strict=False)]
        elif type(value) is tuple:
            values += value[:_LABEL_VALUES_MAX]
        elif dataclasses.is_dataclass(type(value)) or hasattr(type(value), "model_fields"):
            values += list(getattr(value, "__dict__", {}).values())[:_LABEL_VALUES_MAX]
        else:
            values.append(value)
    simple = [one[:200] if type(one) is str else one for one in values if type(one) is str or _is_small_integer(one)]
    return f"{coroutine.__qualname__}{simple}"


def _is_small_integer(value: Any) -> bool:
    return type(value) is int and value.bit_length() <= 128
