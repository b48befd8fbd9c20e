"""Decides whether an effect may already have happened, and finds that out through `verify` or a person."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from taskquorum.agent.steps import effect_threads, failures
from taskquorum.agent.steps.call import Call, new_call
from taskquorum.agent.steps.history import Entry
from taskquorum.common.json_values import decode

if TYPE_CHECKING:
    from taskquorum.agent.steps.replay import Replay

NOT_DONE: Final = object()


def is_in_doubt(replay: Replay, call: Call) -> bool:
    """Returns whether the effect may already have happened, in an earlier attempt or in a call that this one retries."""
    entries = replay.history.entries
    if call.kind != "effect":
        return False
    if call.id in entries and entries[call.id].status == "begun":
        return not _stopped_at_first_wait(replay, entries[call.id])
    if call.may_repeat_effect and call.work is not None and call.work.verify is not None:
        return True
    for earlier in call.predecessors:
        entry = entries.get(earlier.id) if earlier.id else None
        if entry is not None and (entry.error or {}).get("code", "").startswith(failures.RAISED):
            return True
        if entry is not None and earlier.is_over and entry.status == "begun":
            return True
        if entry is not None and entry.cancelled_after is not None and entry.has_outcome:
            return True
    _warn_if_disguised_retry(replay, call)
    return False


async def resolve(replay: Replay, call: Call, verify: Callable[[], Awaitable[Any]] | None) -> Any:
    """Uses `verify` or asks a person to find out whether the effect happened. Returns its result, or `NOT_DONE`."""
    task_id = replay.state.key[0]
    may_be_running = call.name in replay.history.notes.get("running_effects", ()) or await effect_threads.outlast(task_id, call)
    done = None if verify is None else await verify()
    if done is None or (done is False and may_be_running):
        entry = replay.history.entries.get(call.id) if call.id else None
        # Include the epoch in which the effect started. If it is started and interrupted again, a person is then asked again,
        # instead of the old answer being reused.
        asked = f"{call.id} {entry.epoch if entry is not None and entry.status == 'begun' else 0}".encode()
        question = new_call("question", f"effect {blake2b(asked, digest_size=8).hexdigest()}", None, call)
        prompt = f"The effect {call.name!r} was begun, and its outcome was lost. Was it done? Answer true or false."
        question.request = {"question": {"name": question.name, "prompt": prompt, "schema": {"type": "boolean"}}}
        question.extra_notes["optional"] = True
        replay.positions.count(question)
        waiter = replay.register([question])
        await replay.wait(waiter)
        if (error := waiter.outcomes[question].exception) is not None:
            raise error
        done = decode(waiter.outcomes[question].result or b"null")
        if done is False and effect_threads.names(task_id, call):
            await effect_threads.outlast(task_id, call, has_limit=False)
            done = False if verify is None or (found := await verify()) is None else found
    return NOT_DONE if done is False else done


def _stopped_at_first_wait(replay: Replay, effect: Entry) -> bool:
    """Returns whether the effect's function began with a question, and its attempt ended before the answer came."""
    inner = [one for one in replay.history.entries.values() if one.parent == effect.id]
    if len(inner) != 1 or "opens_effect" not in inner[0].notes or inner[0].cancelled_after is not None:
        return False
    return inner[0].status == "asked" or (inner[0].status == "completed" and inner[0].epoch > effect.epoch)


def _warn_if_disguised_retry(replay: Replay, call: Call) -> None:
    """Warns if the previous call of this name had other inputs, and may have happened although it has no result."""
    previous, call.previous = call.previous, None
    if previous is None or previous.id is None or (entry := replay.history.entries.get(previous.id)) is None:
        return
    classes = str((entry.error or {}).get("details", {}).get("classes"))
    if entry.cancelled_after is not None or any(word in classes for word in ("Timeout", "Connection", "Transport")):
        replay.state.warn(
            "effect_repeated",
            f"{call.title} runs with other arguments after a call whose outcome is unknown. If it is a retry, keep the arguments "
            "the same or pass match=. If it is a different call, give it its own key=.",
        )
