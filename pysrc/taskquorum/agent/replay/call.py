"""Represents a durable call, and assigns its name, key and position."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from hashlib import blake2b
from itertools import compress, count
from typing import Any, Final, Literal, NamedTuple, cast

from taskquorum.agent.replay.history import Entry, Group, StepId
from taskquorum.agent.replay.lineage import Lineage
from taskquorum.agent.replay.records import Doubt, Kind, Mark, Notes, Status
from taskquorum.agent.retry import Retry
from taskquorum.agent.runtime.callers import Caller
from taskquorum.agent.step_inputs.digests import BRANCH, Value, differing
from taskquorum.agent.step_inputs.fingerprint import Stable
from taskquorum.agent.step_inputs.recorded_inputs import RecordedInput
from taskquorum.agent.step_inputs.request_digests import Noted
from taskquorum.common.json_values import printable
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX

NAME_BYTES_MAX: Final = 255
MODEL_NAME_MAX: Final = 100
NOW: Final = "ctx.now"
DRAWN_VALUES: Final = (NOW, "ctx.uuid", "ctx.random")
"""The names of the steps that record the time and random values."""
THREAD: Final = "thread"
"""The branch name shared by all calls from threads and event loops that the task function has started itself."""
_ON_LOOP: Final = Caller()
next_tick: Final = count().__next__
"""Returns a number that is higher than all earlier ones. Thread-safe."""


class _Empty(dict[str, Any]):
    """A shared empty dict for dataclass defaults, which must be hashable. Never mutate it: assign a new dict to the field."""

    __hash__ = object.__hash__  # type: ignore[assignment]


_EMPTY: Final = _Empty()

scope: contextvars.ContextVar[str] = contextvars.ContextVar("taskquorum_scope", default="")
"""The names of the enclosing `ctx.scope` blocks, each followed by a slash."""
skippable: contextvars.ContextVar[Callable[[], str] | None] = contextvars.ContextVar("taskquorum_skippable", default=None)
"""Inside a `StateLog.skippable` block, a function that returns the name of the current unit of work, such as a graph node."""


class Default(Enum):
    """Default values for options in which None has its own meaning."""

    AUTO = "auto"
    FAIL = "fail"

    def __repr__(self) -> str:
        return self.name


class Stage(Enum):
    """How far a call has got, as its caller sees it."""

    NEW = auto()
    STARTED = auto()
    OVER = auto()
    """The caller has received an outcome, or has stopped waiting for one."""


class Activity(Enum):
    """What a step is doing. It can go on after the call is over, for example to record a result that has been paid for."""

    NONE = auto()
    HELD_BACK = auto()
    """It waits for a quota, a budget or its next retry."""
    EXECUTING = auto()
    RECORDING = auto()


class Twins(Enum):
    """Why the fingerprint and the order are not enough to tell two calls apart."""

    DIFFER_IN_DIGESTS = 1
    DIFFER_IN_OBJECTS = 2
    HAVE_NO_ORDER = 3
    SPAN_A_CHECKPOINT = 4


class ElasticEstimate(dict[str, int]):
    """The estimate of a step that can keep its cost within the amount that it has reserved, as a model call can."""

    ceiling: Mapping[str, int] | None = None
    """The most that the step can cost. It reserves as much of this as the budget allows, and at least its estimate."""
    reserved: Mapping[str, int] | None = None
    """The amounts that the step has reserved. It is None without a ceiling."""
    least_share: Mapping[str, int] | None = None
    """The smallest reservation that the step accepts when parallel steps divide the budget. If less is free, the step waits."""
    is_share = False
    """True if the step has reserved only a share of the budget, and could have reserved more by waiting for other steps."""
    has_grown = False
    """The step's function sets this before it raises an error, to be called again with a new reservation."""


Preview = tuple[int, Callable[[], None]]
"""An action that repeats something a skipped step did, and the position of the last outcome before the step did it."""


class ModelWork:
    """The function of a model call's step. The engine treats such a step specially in the ways that its members describe."""

    gist: Any = None
    """The inputs without the settings. A record at the call's place is used if it has the same gist."""
    inline_bytes_max = PAYLOAD_BYTES_MAX
    """A larger result is stored as a blob."""
    falls_back: Callable[[BaseException], bool] | None = None
    """Says whether the program tries another model after an error. A rate limit is then waited out only briefly."""

    def previews(self, result: bytes) -> list[Preview]:
        """Returns the actions that pass a recorded stream to its reader before the outcome, as the first run did."""
        return []

    def unfinished(self) -> bytes | None:
        """Returns the argument of `previews` for a call that has failed or was cancelled, or None if it has streamed nothing."""
        return None


class Work(NamedTuple):
    """The function, arguments and options of a step or an effect."""

    function: Callable[..., Any]
    arguments: tuple[Any, ...] = ()
    keywords: Mapping[str, Any] = {}
    quota: str | None = None
    estimate: Mapping[str, int] | None = None
    verify: Callable[..., Any] | None = None
    retry: Retry | None = None
    timeout_s: float | None = None
    is_block: bool = False
    """True if the work is the body of a `ctx.open_step` block. Such work cannot be retried or interrupted."""
    only_reads: bool = False
    """True for the SDK's own reads from the cluster. They are harmless in a revoked attempt, whose record is rejected."""
    returns_arrays: bool = False
    """True if `returns=` declares a NumPy array, so that the result's arrays are recorded as bytes."""


class CallCounts:
    """Counts the calls of each name within a task function, or within one execution of a step's function."""

    def __init__(self) -> None:
        self.positions: dict[Group, int] = {}
        self.turns: dict[tuple[Group, str], int] = {}
        self.offsets: dict[Group, int] = {}
        self.last: dict[tuple[Any, ...], DurableCall] = {}
        """The most recent call for each combination of name and coroutine, and for each combination of name and argument hash."""


@dataclass(slots=True, eq=False)
class DurableCall:
    """One call of a step, effect, sleep, child, question or signal wait."""

    kind: Kind | Literal["checkpoint"]
    """`checkpoint` is never stored. It names a call of `save_checkpoint` in messages."""
    name: str
    key: str
    """The call's key, prefixed with the enclosing steps and scopes."""
    outer: DurableCall | None = None
    is_keyed: bool = False
    place: Callable[[], str] | None = None
    """Set if the call was made in a `StateLog.skippable` block. A replay is allowed to skip such a call."""
    has_own_key: bool = False
    """True if `key=` was passed, as opposed to a key that comes only from scopes."""
    unscoped_key: str = ""
    own_key: str = ""
    """The call's key, prefixed with the names of the open `ctx.scope` blocks. Inside a step, only blocks opened in that step
    count.
    """
    is_tool: bool = False
    """True if an adapter made the call for a framework. Adapters mark such calls with `ctx.watching`."""
    state: object = None
    """The `AttemptState` that the call belongs to."""
    returned: object = None
    """The original return value of the step's function. It is kept until the caller receives the copy decoded from JSON."""

    # Fields that identify the call in a replay.
    fingerprint: str | None = None
    stable: Stable | None = None
    shape: str | None = None
    has_match: bool = False
    """True if `match=` was passed. Such a call never reuses a result that was recorded for a different `match=` value."""
    noted: Noted | None = None
    """In a rerun, the source of the note `request`."""
    left_out: tuple[Any, ...] = ()
    inputs: Mapping[str, str] = _EMPTY
    """A short digest of each argument and captured value, by name."""
    values: Sequence[Value] = ()
    """The objects behind `inputs`. They are released when the call is over."""
    watched: Mapping[str, Any] = _EMPTY
    """The values of `ctx.watching`, until their changes have been recorded or repeated."""
    opaque: Sequence[Any] = ()
    """The objects, such as clients, that no digest covers."""
    traits: Mapping[str, str] = _EMPTY
    is_timed: bool = False
    """True if the call comes from a thread, or from a branch whose order a replay may not repeat."""
    site: str | None = None
    """For a call outside every loop, a digest of the lines that have led to the call."""
    caller_name: str = ""
    """For an effect, the qualified name of the function that has called it."""
    branch: str = ""
    position: int = 0
    """Number of earlier calls with the same name and key.

    `turn` counts only the calls from the same coroutine, and `offset` counts only the calls since the last checkpoint.
    """
    turn: int = 0
    offset: int = 0
    twins: int = 0
    """Number of earlier calls with the same name, key and inputs."""
    checkpoint: str | None = None
    """The digest of the checkpoint that the function had last saved or read when it made the call."""
    is_resumed: bool = False
    """True if the function has read an earlier attempt's checkpoint, and so may be skipping work."""
    is_in_loop: bool = False
    """True if the call is made inside a loop that saves checkpoints."""
    predecessors: tuple[DurableCall, ...] = ()
    """The earlier calls that this effect may be retrying. Normally, these are calls with the same inputs. If the effect has
    `key=` but no `match=`, a call with the same key counts even if its inputs differ.
    """
    lineage: Lineage | None = None
    """The branch that has made the call, or None for a thread."""
    was_queued: bool = False
    """True if the call's branch has just been waiting for a semaphore or a lock."""
    may_repeat_effect: bool = False
    """True if this effect may already have happened under another record."""
    owner: asyncio.Task[Any] | threading.Thread | None = None

    # Fields that describe the work to do.
    work: Work | None = None
    request: Mapping[str, Any] = _EMPTY
    """The fields of the journal record that starts a sleep, a child task or a question."""
    input: RecordedInput | None = None
    """A copy of the arguments for people to read, if `record_inputs` is on."""
    is_time_limit: bool = False
    cancels_child: bool = False
    is_ordered: bool = True
    caller: Caller = _ON_LOOP
    context: contextvars.Context | None = None

    # Fields that track the call's progress in this attempt.
    id: StepId | None = None
    waiter: Waiter | None = None
    called_after: int = 0
    sequence: int = 0
    """A counter value that orders the calls, outcomes and cancellations of one attempt."""
    tick: int = field(default_factory=next_tick)
    """When the call was made."""
    # The factory is `dict` because it is faster than calling `Notes`, and gives the same value.
    extra_notes: Notes = field(default_factory=dict)  # type: ignore[assignment]
    follows_error: bool = False
    stage: Stage = Stage.NEW
    activity: Activity = Activity.NONE
    doubt: Doubt | None = None
    """Why this effect may already have happened. If it is set, `verify` or a person decides whether the effect runs."""
    earlier: Entry | None = None
    """The record of the other call that has caused `doubt`, if there is one."""
    is_in_doubt: bool = False
    """True once `verify` or a person has been asked whether this effect has already happened."""
    has_dropped_call: bool = False
    """True if the step's function has discarded a nested call without awaiting it."""
    is_delivered_at_once: bool = False
    """True if the step's result was delivered immediately, without waiting for `Pace` to find the task function idle."""
    is_unwinding: bool = False
    """True if the call was cancelled and its function is still cleaning up."""
    is_cut_off: bool = False
    """True if a call nested in this step was interrupted because the attempt is stopping.

    The step's outcome is then unreliable and must not be recorded.
    """
    task: asyncio.Task[None] | None = None
    raised: BaseException | None = None
    """The exception that the step's function raised in this attempt. It is None in a replay, which only has the recorded error.
    """
    has_started: bool = False
    """True once the step's function has been called in the current try. Until then, the try cannot have cost anything."""
    cost: dict[str, int] = field(default_factory=dict)
    unreported: dict[str, int] = field(default_factory=dict)
    """See `AttemptState.add_cost`."""
    may_be_reported: bool = False
    """True if the step's cost counts as observed for the code around it."""
    counts: CallCounts | None = None
    """The counts of nested calls. Set when the step's function makes its first durable call."""
    inner: set[DurableCall] = field(default_factory=set)
    """The nested calls that have not finished."""
    is_sending: bool = False
    """True for a model call whose request is under way."""
    lends_place: bool = False
    has_emitted: bool = False
    label: str = ""
    """The step's name in the task's output, once it has been needed."""
    has_made_call: bool = False
    """True once the current execution of the step's function has made a durable call."""
    line: str | None = None
    span: Any = None
    """The OpenTelemetry span of the step's function while it is running, if tracing is on."""
    group: Group = field(init=False)

    def __post_init__(self) -> None:
        self.group = self.name, self.key

    @property
    def title(self) -> str:
        return title_of(self.kind, self.name, self.key)

    def start(self) -> None:
        if self.stage is Stage.NEW:
            self.stage = Stage.STARTED

    def notes(self) -> Notes:
        """Returns the data that is stored with the call's record so that a replay can recognise the call. Empty fields are
        omitted.
        """
        notes: Notes = {
            "fingerprint": self.fingerprint,
            "stable": None if self.stable is None else list(self.stable),
            "shape": self.shape,
            "inputs": self.inputs,
            "timed": self.is_timed and bool(self.inputs),
            "traits": self.traits,
            "site": self.site,
            "branch": self.branch,
            "position": self.position,
            "turn": self.turn,
            "offset": self.offset,
            "checkpoint": self.checkpoint,
            "resumed": self.is_resumed,
            "in_loop": self.is_in_loop,
            "unordered": not self.is_ordered,
            "optional": self.place is not None,
            "in_thread": self.outer is not None and self._is_inside_threaded_step(),
            **self.extra_notes,
        }
        return cast(Notes, dict(compress(notes.items(), notes.values())))

    def _is_inside_threaded_step(self) -> bool:
        """Returns whether an enclosing step was started from a thread of the user's own, whose timing a replay cannot control."""
        return self.outer is not None and (self.outer.branch == THREAD or self.outer._is_inside_threaded_step())

    def note_model(self, model: str, input_tokens: int | None, output_tokens: int | None) -> None:
        self.extra_notes["model"] = printable(str(model), MODEL_NAME_MAX)
        if input_tokens is not None:
            self.extra_notes["input_tokens"] = int(input_tokens)
        if output_tokens is not None:
            self.extra_notes["output_tokens"] = int(output_tokens)

    def count_in_notes(self, name: Literal["retries", "waited_ms"], amount: int) -> None:
        self.extra_notes[name] = self.extra_notes.get(name, 0) + amount

    def to_wire(self, status: Status | Mark) -> dict[str, Any]:
        """Returns the journal record that sets the call's entry to `status`."""
        assert self.id is not None
        name, key, n = self.id
        wire = {
            "kind": self.kind,
            "name": name,
            "key": key,
            "n": n,
            "status": status,
            "called_after": self.called_after,
            "notes": self.notes(),
        }
        if self.outer is not None and self.outer.id is not None:
            wire["parent"] = self.outer.id.to_wire()
        return wire

    def release(self) -> None:
        """Drops the references through which a finished call holds its arguments and its outcome."""
        self.waiter = self.owner = self.task = self.context = self.raised = None
        self.work = self.input = self.counts = self.place = self.earlier = None
        self.request = _EMPTY
        self.left_out = ()
        self.values = ()
        self.opaque = ()
        self.watched = _EMPTY

    def cut_off_outer_steps(self) -> None:
        outer = self.outer
        while outer is not None:
            outer.is_cut_off = True
            outer = outer.outer

    def cost_before_start(self) -> dict[str, int]:
        """Returns a cost of zero for each estimated unit if the step's function has not started, and otherwise an empty dict.

        The zeros must be explicit. The server may already have granted the reservation, and charges the estimate for any unit
        that is not reported.
        """
        return {} if self.has_started or self.task is None or self.work is None else dict.fromkeys(self.work.estimate or (), 0)

    def is_inside(self, step: DurableCall) -> bool:
        outer = self.outer
        while outer is not None and outer is not step:
            outer = outer.outer
        return outer is not None


class Waiter:
    """Waits for one call, or for all child tasks of a `ctx.gather`. Its future completes when every call has an outcome."""

    __slots__ = ("calls", "future", "left", "outcomes")

    def __init__(self, calls: list[DurableCall], future: asyncio.Future[None]) -> None:
        self.calls = calls
        self.future = future
        self.left = len(calls)
        self.outcomes: dict[DurableCall, Outcome] = {}


@dataclass(slots=True, eq=False)
class Outcome:
    """The result or error that a call has received. A cancellation is represented as an outcome without a result."""

    call: DurableCall
    sequence: int
    order: int
    result: bytes | None = None
    """The result as JSON. For an error whose details had to be cut, it holds the whole details."""
    error: Mapping[str, Any] | None = None
    child_id: str | None = None
    exception: BaseException | None = None
    """The exception object that was raised in the task function for `error`."""
    is_cancellation: bool = False
    has_links: bool = False
    value: Any = None
    """The loaded value of a result that was stored as a blob. Once set, it replaces `result`."""


def title_of(kind: str, name: str, key: str) -> str:
    """Returns a description of a call or journal entry for use in messages, such as "the step 'fetch'"."""
    key = key.removesuffix("?").strip("/")
    return f"the {'step' if kind == 'legacy' else kind} {name!r}" + (f" (key {key!r})" if key else "")


def new_call(kind: Kind, name: str, key: object, outer: DurableCall | None) -> DurableCall:
    """Validates the name and key, and creates a call whose key includes the enclosing step and scopes."""
    if not isinstance(name, str) or not 0 < len(name.encode(errors="replace")) <= NAME_BYTES_MAX or "\0" in name:
        raise ValueError(f"a step's name must be a string of 1 to {NAME_BYTES_MAX} bytes, got {name!r:.100}")
    if key is None and outer is None and kind == "step" and not scope.get() and skippable.get() is None:
        return DurableCall(kind, name, "")
    if not isinstance(key, str | int | None):
        raise TypeError(f"a step's key must be a string or an integer that is the same in every attempt, got {key!r:.100}")
    text = own_key = scope.get() + (unscoped := "" if key is None else str(key))
    if (place := skippable.get()) is not None:
        text = f"{place()}/{text}"
    is_keyed = bool(text)
    if outer is not None:
        assert outer.id is not None
        text = f"{outer.id.key}/{outer.name}#{outer.id.n}/{text}"
    if kind in ("question", "signal"):
        text += "?"  # The suffix allows a step and a question to have the same name.
    if len(raw := text.encode(errors="surrogatepass")) > NAME_BYTES_MAX or not text.isprintable():
        text = blake2b(raw, digest_size=16).hexdigest()
    return DurableCall(
        kind, name, text, outer, is_keyed, place, has_own_key=key is not None, own_key=own_key, unscoped_key=unscoped
    )


class Positions:
    """Assigns each call its position at the moment it is made. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._counts = CallCounts()
        self._checkpoint: str | None = None

    def forget(self, groups: set[Group]) -> None:
        """Counts the calls with these names and keys from zero again."""
        with self._lock:
            counts = self._counts
            for group in groups:
                counts.positions.pop(group, None)
                counts.offsets.pop(group, None)
            counts.turns = {key: count for key, count in counts.turns.items() if key[0] not in groups}
            counts.last = {key: call for key, call in counts.last.items() if key[0] not in groups}

    def count(self, call: DurableCall) -> Twins | None:
        """Sets the call's position among the calls with the same name.

        Returns how the call relates to an earlier one with the same fingerprint, if a replay could confuse the two.
        """
        group = call.group
        with self._lock:
            counts = self._counts
            if call.outer is not None:
                counts = call.outer.counts = call.outer.counts or CallCounts()
            elif call.checkpoint != self._checkpoint:
                self._checkpoint = call.checkpoint
                counts.offsets.clear()
            last = counts.last
            alike = (group, call.fingerprint)
            own = (group, call.branch)
            inputs = [one for one in call.inputs.items() if one[0] != BRANCH] if BRANCH in call.inputs else call.inputs.items()
            same = (group, call.fingerprint, tuple(inputs))
            twins = None
            if (twin := last.get(alike)) is not None:
                twins = None if call.kind == "sleep" else _relation(call, twin, last.get(same))
                call.twins = twin.twins + 1
            if call.kind == "effect":
                # With `key=` and without `match=`, an earlier call with the same key is the same effect, even if its inputs
                # differ.
                may_differ = call.has_own_key and not call.has_match
                earlier = filter(None, (last.get(same), twin, last.get(own) if may_differ else None))
                call.predecessors = tuple(one for one in earlier if may_differ or not _has_other_inputs(call, one))
            last[alike] = last[own] = last[same] = call
            call.position = counts.positions.get(group, 0)
            call.offset = counts.offsets.get(group, 0)
            call.turn = counts.turns.get(own, 0)
            counts.positions[group] = call.position + 1
            counts.offsets[group] = call.offset + 1
            counts.turns[own] = call.turn + 1
        return twins


def _relation(call: DurableCall, twin: DurableCall, identical: DurableCall | None) -> Twins | None:
    """Compares a call with the last one that had its fingerprint (`twin`), and the last one that also had its digests."""
    if identical is not None and not _has_same_caller(call, identical):
        has_other_objects = call.inputs == identical.inputs and list(map(id, call.opaque)) != list(map(id, identical.opaque))
        if has_other_objects and _is_confusable(call, identical):
            return Twins.DIFFER_IN_OBJECTS
        # A call of the task function's own coroutine in a fixed order cannot change places with that of another branch.
        depends_on_timing = (call.is_timed or identical.is_timed) and all(one.is_timed or one.branch for one in (call, identical))
        is_later_wave = call.lineage and identical.lineage and call.lineage.is_in_other_wave(identical.lineage)
        if depends_on_timing and not is_later_wave:
            return Twins.HAVE_NO_ORDER
    if call.work is not None and call.inputs != twin.inputs and _is_confusable(call, twin):
        return Twins.DIFFER_IN_DIGESTS
    return Twins.SPAN_A_CHECKPOINT if call.outer is None and call.checkpoint != twin.checkpoint else None


def _has_other_inputs(call: DurableCall, other: DurableCall) -> bool:
    return any(name != BRANCH for name in differing(call.inputs, {**other.extra_notes, "inputs": other.inputs}))


def _has_same_caller(call: DurableCall, other: DurableCall) -> bool:
    return call.branch == other.branch if call.is_ordered and other.is_ordered else call.owner is other.owner


def _is_confusable(call: DurableCall, twin: DurableCall) -> bool:
    """Returns whether a replay could swap the results of two calls whose inputs have the same hash.

    That can happen if they come from concurrent asyncio tasks or threads that look alike, and differ only in objects that the
    hash does not cover.
    """
    owner = twin.owner
    if _has_same_caller(call, twin) or owner is None or twin.branch.partition(".")[0] != call.branch.partition(".")[0]:
        return False
    is_alive = owner.is_alive() if isinstance(owner, threading.Thread) else not owner.done()
    return is_alive and [id(one) for one in call.left_out] != [id(one) for one in twin.left_out]


def ambiguity(call: DurableCall) -> str:
    return (
        f"{call.title} is called with identical inputs from threads, or from branches whose order depends on timing, so a "
        "replay may swap the results. Name the item that the branch works on, with ctx.scope or with a step's key=."
    )
