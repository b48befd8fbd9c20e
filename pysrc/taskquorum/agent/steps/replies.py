"""Lets a chat turn follow its attempt, and keep its unfinished work when it is stopped."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator
from typing import Any

from taskquorum.agent.context import Context
from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.finishing import Finishing, Flush
from taskquorum.agent.replay.history import Entry, History
from taskquorum.agent.runtime.callers import running_loop
from taskquorum.agent.steps.session_reads import SessionReads
from taskquorum.common.output import PROVIDER_WAIT


@contextlib.contextmanager
def keeping_partial_work(context: Context) -> Iterator[None]:
    """Marks a block whose caller stores unfinished work.

    A cancellation first lets running effects finish, and then always interrupts the block. An exhausted budget is an ordinary
    exception, even inside `ctx.enforce_budget`.
    """
    replay = context._state.ensure_replay()
    replay.finishing = Finishing(replay.ledger, replay.wake)
    try:
        yield
    finally:
        replay.finishing = None


@contextlib.contextmanager
def holding_text(context: Context, flush: Flush) -> Iterator[None]:
    """Marks a block that holds a model's text back. Inside `keeping_partial_work`, a cancellation first awaits `flush`."""
    replay = context._state.ensure_replay()
    flushes = replay.finishing.flushes if replay.finishing is not None and running_loop() is replay.loop else []
    flushes.append(flush)
    try:
        yield
    finally:
        flushes.remove(flush)


def send_output(context: Context) -> None:
    """Sends the text that the task has emitted at once, because it has already been collected."""
    context._state.requests.send_output(context._state.key)


@contextlib.contextmanager
def watching_ui(context: Context, watcher: Callable[[Any], None]) -> Iterator[None]:
    """Passes each value that the task emits with the kind `ui` in this block to the watcher."""
    emitter = context._state.emitter
    emitter.ui_watcher = watcher
    try:
        yield
    finally:
        emitter.ui_watcher = None


def waiting_for_provider(context: Context, step: DurableCall) -> contextlib.AbstractContextManager[None]:
    """Shows in the task's output that the step waits out an overload or a rate limit in this block."""
    return context._state.emitter.waiting(step, "retry", PROVIDER_WAIT)


def outcome_count(context: Context) -> int:
    """Returns the number of outcomes that the function has received."""
    return context._state.ensure_replay().ledger.delivered


def has_step(context: Context, name: str, key: str) -> bool:
    """Returns whether the journal has such a step. An adapter's run may have put its own prefix before the key."""
    steps = context._state.ensure_replay().history.entries
    return any(step.name == name and f"/{step.key}".endswith(f"/{key}") for step in steps)


def has_acted_outside(context: Context, start: int, call_ids: Collection[str]) -> bool:
    """Returns whether an effect, a child or a question has begun after `start` outcomes, except under a key with a call's id."""
    history = context._state.ensure_replay().history
    actions = (entry for entry in history.entries.values() if entry.kind in ("effect", "child", "question"))
    owners = (_outermost(history, action) for action in actions)
    keys = (str(owner.id.key or "") for owner in owners if owner.called_after >= start)
    return any(not any(call_id in key for call_id in call_ids) for key in keys)


def session_reads(context: Context) -> SessionReads:
    return SessionReads(context._state)


def has_changed_items(context: Context) -> bool:
    changes = context._state.session_changes
    return changes is not None and bool(changes.appended or changes.drop_last or changes.keep_last is not None)


def appended_count(context: Context) -> int:
    changes = context._state.session_changes
    return 0 if changes is None else len(changes.appended)


def is_stopped(context: Context) -> bool:
    """Returns whether the task's cancellation has reached the function. Unlike reading `ctx.cancelled`, it changes nothing."""
    return context._state.is_cancelled


def is_attempt_ending(context: Context) -> bool:
    """Returns whether the attempt cannot return a result, for example because it must wait, has timed out or was revoked."""
    state = context._state
    return bool(state.hold.lost_reason) or state.ensure_replay().ledger.ending is not None


def unreported_effects(context: Context) -> list[str]:
    """Returns the names of the effects that have completed inside a step that has not."""
    history = context._state.ensure_replay().history
    return [effect.id.name for effect in _completed_effects(history) if _outermost(history, effect).status != "completed"]


def has_completed_effect(context: Context, name: str, key: str, count: int) -> bool:
    """Returns whether an effect has completed inside the first `count` steps with this name and key."""
    history = context._state.ensure_replay().history
    steps = sorted(step for step in history.entries if (step.name, step.key) == (name, key))[:count]
    return any(_outermost(history, effect).id in steps for effect in _completed_effects(history))


def _completed_effects(history: History) -> list[Entry]:
    return [entry for entry in history.entries.values() if entry.kind == "effect" and entry.status == "completed"]


def _outermost(history: History, entry: Entry) -> Entry:
    while entry.parent is not None and entry.parent in history.entries:
        entry = history.entries[entry.parent]
    return entry
