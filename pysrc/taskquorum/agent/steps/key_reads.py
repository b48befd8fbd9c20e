"""Gives a replay the values that `ctx.read` returned before the task itself overwrote them.

A value is recorded only when the task is about to write its key. A replay ignores the record if the write is about to run
again and someone else has changed the key, because the write would then overwrite that change.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, Unpack

from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.ledger import Life
from taskquorum.agent.replay.records import Notes
from taskquorum.agent.runtime.persistence import persist
from taskquorum.common.json_values import decode, encode
from taskquorum.common.offloading import load

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

_NAME: Final = "ctx.read"
_IN_LOG_BYTES_MAX: Final = 64 << 10


def read(state: AttemptState, key: str) -> Future[tuple[Any, int]]:
    """Returns the key's value and revision. Thread-safe."""
    step = state.step
    replay = state.replay
    reads = state.key_reads
    place = blake2b(ascii((key, step and step.id, state.checkpoints.digest())).encode(), digest_size=8).hexdigest()
    with state.lock:
        n, reads.counts[place] = reads.counts[place], reads.counts[place] + 1
    entry, free_id = (None, StepId(_NAME, place, n)) if replay is None else _latest(replay.history, place, n)
    entry = entry or reads.replayed.get(place)
    called_after = step.called_after if step else replay.ledger.delivered if replay else 0
    if entry is None or n > entry.notes["until"]:
        return _read_anew(state, key, place, _row(free_id, called_after))
    reads.replayed[place] = entry
    return state.requests.start(_replay(state, key, place, n, entry))


def _latest(history: History, place: str, n: int) -> tuple[Entry | None, StepId]:
    """Returns the newest record of a read, and the id for a record that replaces it."""
    entry = None
    identity = StepId(_NAME, place, n)
    count = 0
    while identity in history.entries:
        entry = history.entries[identity]
        identity = StepId(_NAME, f"{place}.{count}", n)
        count = count + 1
    return entry, identity


def _row(identity: StepId, called_after: int, **notes: Unpack[Notes]) -> dict[str, Any]:
    notes |= {"optional": True, "unordered": True}
    return {"kind": "step", **identity.to_wire(), "status": "completed", "called_after": called_after, "notes": notes}


def _read_anew(state: AttemptState, key: str, place: str, row: dict[str, Any]) -> Future[tuple[Any, int]]:
    def keep(done: Future[tuple[Any, int]]) -> None:
        if not done.cancelled() and done.exception() is None:
            _keep(state, key, place, row, done.result())

    reading = state.requests.read(state, key)
    reading.add_done_callback(keep)
    return reading


def _keep(state: AttemptState, key: str, place: str, row: dict[str, Any], found: tuple[Any, int]) -> None:
    (value, revision), places = found, state.key_reads.unsaved.setdefault(key, {})
    if place not in places or places[place][0]["notes"]["revision"] != revision:
        places[place] = row, encode(value, "key")
    places[place][0]["notes"] |= {"revision": revision, "until": row["n"]}


async def record(state: AttemptState, keys: set[str], writer: StepId | None) -> None:
    """Records the values that the task has read from these keys, which the step `writer` is about to write."""
    replay = state.ensure_replay()
    reads = state.key_reads
    unsaved = [one for key in sorted(keys) for one in reads.unsaved.pop(key, {}).values()]
    for wire, value in () if replay.ledger.life is Life.CLOSED or not replay.journal.stores_notes else unsaved:
        wire["notes"]["writer"] = writer and writer.to_wire()
        write = replay.journal.write if len(value) <= _IN_LOG_BYTES_MAX else replay.recording.record_offloaded
        await write(wire, value)


async def _replay(state: AttemptState, key: str, place: str, n: int, entry: Entry) -> tuple[Any, int]:
    replay = state.ensure_replay()
    history = replay.history
    writer = entry.notes.get("writer")
    written = history.entries.get(StepId.from_wire(writer)) if writer else None
    if entry.id.n == n and not replay.is_local and (written is None or not written.has_outcome):
        found = await asyncio.wrap_future(state.requests.read(state, key))
        if found[1] not in (entry.notes["revision"], history.written_revisions.get(key)):
            await _discard(state, key, place, entry, found[1])
            _keep(state, key, place, _row(_latest(history, place, n)[1], entry.called_after), found)
            return found
    return await persist(state.hold, lambda: load(state.blobs, decode(entry.result))), entry.notes["revision"]


async def _discard(state: AttemptState, key: str, place: str, entry: Entry, revision: int) -> None:
    """Replaces a record with an empty one. If no recorded result depends on the old value, the change is not a conflict."""
    replay = state.ensure_replay()
    history = replay.history
    first = replay.history.read_numbers.get(key, 0)
    is_used = any(one.status == "completed" and one.number >= first and one.id.name != _NAME for one in history.entries.values())
    reread = {} if is_used else {key: revision}
    state.key_reads.replayed.pop(place, None)
    state.hold.reads.update(reread)
    row = _row(_latest(history, place, entry.id.n)[1], entry.called_after, until=-1, reread=reread)
    await replay.journal.write(row, b"null")
    history.reads |= reread
