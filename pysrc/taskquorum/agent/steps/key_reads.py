"""Gives a replay the values that `ctx.read` returned before the task itself overwrote them.

A value is recorded only when the task is about to write its key. Any other change of the key is a conflict.
"""

from __future__ import annotations

from concurrent.futures import Future
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from taskquorum.agent.persistence import persist
from taskquorum.agent.steps.history import Entry, StepId
from taskquorum.common.json_values import decode, encode
from taskquorum.common.offloading import load

if TYPE_CHECKING:
    from taskquorum.agent.attempt_state import AttemptState

_NAME: Final = "ctx.read"
_IN_LOG_BYTES_MAX: Final = 64 << 10


def read(state: AttemptState, key: str) -> Future[tuple[Any, int]]:
    """Returns the key's value and revision. Thread-safe."""
    step, replay, reads = state.step, state.replay, state.key_reads
    place = blake2b(ascii((key, step and step.id, state.checkpoint_digest())).encode(), digest_size=8).hexdigest()
    with state.lock:
        n, reads.counts[place] = reads.counts[place], reads.counts[place] + 1
    entry = None if replay is None else replay.history.entries.get(StepId(_NAME, place, n), reads.replayed.get(place))
    if entry is not None and n <= entry.notes["until"]:
        reads.replayed[place] = entry
        return state.calls.start(_recorded(state, entry))
    wire = {"kind": "step", **StepId(_NAME, place, n).to_wire(), "status": "completed"}
    wire["called_after"] = step.called_after if step else replay.delivered if replay else 0

    def keep(done: Future[tuple[Any, int]]) -> None:
        if not done.cancelled() and done.exception() is None:
            (value, revision), places = done.result(), reads.unsaved.setdefault(key, {})
            if place not in places or places[place][0]["notes"]["revision"] != revision:
                wire["notes"] = {"optional": True, "unordered": True, "revision": revision}
                places[place] = wire, encode(value, "key")
            places[place][0]["notes"]["until"] = n

    reading = state.calls.read(state, key)
    reading.add_done_callback(keep)
    return reading


async def record(state: AttemptState, keys: set[str]) -> None:
    replay, reads = state.ensure_replay(), state.key_reads
    unsaved = [one for key in sorted(keys) for one in reads.unsaved.pop(key, {}).values()]
    for wire, value in () if replay.is_closed or replay.journal.older_server else unsaved:
        write = replay.journal.write if len(value) <= _IN_LOG_BYTES_MAX else replay.execution.record_offloaded
        await write(wire, value)


async def _recorded(state: AttemptState, entry: Entry) -> tuple[Any, int]:
    return await persist(state, lambda: load(state.blobs, decode(entry.result))), entry.notes["revision"]
