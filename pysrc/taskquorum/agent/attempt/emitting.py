"""Produces the output stream of an attempt, and labels each item with the step that emitted it.

Besides text and custom events, the stream reports when a step is waiting and when earlier output should be discarded. output.py
sends the stream to the cluster (see docs/guides/streaming.md).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, Protocol

import orjson

from taskquorum.agent.attempt.output import REPLAYING
from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.engine import Replay
from taskquorum.agent.replay.ledger import Phase
from taskquorum.common.blob import MEMBER_BYTES
from taskquorum.common.json_values import encode_bounded, printable
from taskquorum.common.lease import Key
from taskquorum.common.output import EVENT_BYTES_MAX, Event

KIND_CHARACTERS_MAX: Final = 100
WAIT_SHOWN_AFTER_S: Final = 0.5
"""A step's wait is reported once it has lasted this long, so that short waits cost no requests."""
_DISCARD: Final = Event("discard")


def custom_event(kind: str, value: Any) -> Event:
    """Returns the event for `ctx.emit(value, kind=kind)`. Raises ValueError or TypeError if either is not acceptable."""
    if not isinstance(kind, str) or not 0 < len(kind) <= KIND_CHARACTERS_MAX:
        raise ValueError(f'kind must be a string of 1 to {KIND_CHARACTERS_MAX} characters, such as "tool", got {kind!r:.120}')
    data = encode_bounded({"kind": kind, "value": value}, "the event", EVENT_BYTES_MAX)
    return Event("custom", data.replace(MEMBER_BYTES, b"$blob"))


class _Attempt(Protocol):
    key: Key
    replay: Replay | None

    @property
    def step(self) -> DurableCall | None: ...
    @property
    def is_replaying(self) -> bool: ...
    def ensure_replay(self) -> Replay: ...


class Emitter:
    """Labels a task function's output with the step that emitted it. `emit` is thread-safe."""

    def __init__(self, state: _Attempt, send: Callable[..., None], assignment: Mapping[str, Any]) -> None:
        """`assignment` is that of the attempt in which the task function was called."""
        self._state = state
        self._send = send
        self._is_rerun = int(assignment.get("attempt") or 1) > 1
        # Without steps or a checkpoint the function starts from the beginning, and its output replaces that of earlier attempts.
        self._starts_over = self._is_rerun and not assignment.get("has_steps") and assignment.get("checkpoint") is None
        self.ui_watcher: Callable[[Any], None] | None = None
        self._waits: dict[DurableCall, Event] = {}

    def emit(self, item: str | Event) -> None:
        state = self._state
        step = self._state.step
        if step is None or step.id is None:
            self._emit_outside_steps(item)
        elif item:
            begins = not step.has_emitted
            step.has_emitted = True
            self._send(state.key, item, self._label(step), begins)
        elif self._is_rerun and not step.has_emitted:
            self._send(state.key, _DISCARD, self._label(step))

    def _emit_outside_steps(self, item: str | Event) -> None:
        state = self._state
        if self._starts_over:
            self._starts_over = False
            self._send(state.key, _DISCARD)
        if state.replay is None or not (state.replay.ledger.phase is not Phase.LOADING and state.is_replaying):
            self._send(state.key, item)
        elif isinstance(item, str):
            self._send(state.key, item, REPLAYING)

    def discard(self, step: DurableCall) -> None:
        """Sends a `discard` event, so that clients drop the output that this step emitted before it failed."""
        if step.has_emitted:
            step.has_emitted = False
            self._send(self._state.key, _DISCARD, self._label(step))

    @contextmanager
    def waiting(self, step: DurableCall, reason: str, name: str | None = None) -> Iterator[None]:
        """Shows in the task's output that a step is waiting, until the block exits. If several steps wait, only the first is
        shown.
        """
        timer = asyncio.get_running_loop().call_later(WAIT_SHOWN_AFTER_S, self._begin_wait, step, reason, name)
        try:
            yield
        finally:
            timer.cancel()
            was_reported = next(iter(self._waits), None) is step
            self._waits.pop(step, None)
            if was_reported:
                self._report_wait()

    def _begin_wait(self, step: DurableCall, reason: str, name: str | None) -> None:
        fields = {"reason": reason, "name": name, "step": printable(self._label(step), 600)}
        self._waits[step] = Event("wait", orjson.dumps(fields))
        if len(self._waits) == 1:
            self._report_wait()

    def _report_wait(self) -> None:
        self._send(self._state.key, next(iter(self._waits.values()), Event("wait")))

    def _label(self, step: DurableCall) -> str:
        assert step.id is not None
        step.label = step.label or step.id.label(self._state.ensure_replay().history.generation)
        return step.label
