"""Gives a replay the values that `ctx.read` returned before the task or its descendants overwrote them.

A value is recorded only when the task is about to write its key or to add children. A replay ignores the record if that write has
not happened and someone else has changed the key.

The cluster settles a read when the task or a descendant overwrites it. The task's result then no longer depends on that read, and
the next read of the key is checked afresh.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from concurrent.futures import Future
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, Unpack

from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.ledger import Life
from taskquorum.agent.replay.records import Notes
from taskquorum.agent.runtime.callers import call_on
from taskquorum.agent.runtime.persistence import persist
from taskquorum.common.json_values import decode, encode
from taskquorum.common.offloading import load
from taskquorum.common.protocol import READS_MAX, SAFE_DEFAULTS_VERSION
from taskquorum.common.urls import state_path
from taskquorum.errors import GoneError, NotFoundError

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

_NAME: Final = "ctx.read"
_FORGOTTEN_PLACE: Final = "forgotten"
_IN_LOG_BYTES_MAX: Final = 64 << 10


def is_read_row(row: Mapping[str, Any]) -> bool:
    """Returns whether a journal entry holds the value of a read."""
    return bool(row["name"] == _NAME)


def read(state: AttemptState, key: str) -> Future[Any]:
    """Returns the key's value and revision. The revision is None for a replayed read that is settled. Thread-safe."""
    step = state.step
    replay = state.replay
    reads = state.key_reads
    place = blake2b(ascii((key, step and step.id, state.checkpoints.digest())).encode(), digest_size=8).hexdigest()
    # A step that is retried repeats its reads, like one in a new attempt.
    run = place, step.extra_notes.get("retries", 0) if step else 0
    with state.lock:
        n, reads.counts[run] = reads.counts[run], reads.counts[run] + 1
    entry, free_id = (None, StepId(_NAME, place, n)) if replay is None else _latest(replay.history, place, n)
    entry = entry or reads.replayed.get(place)
    called_after = step.called_after if step else replay.ledger.delivered if replay else 0
    if entry is None or n > entry.notes["until"]:
        return _read_anew(state, key, place, _row(free_id, called_after))
    reads.replayed[place] = entry
    return state.requests.start(_replay(state, key, place, n, entry))


def depend_on(state: AttemptState, key: str, revision: int | None) -> None:
    """Makes the task's result depend on a revision that `read` has returned. Thread-safe."""
    settled = state.key_reads.settled
    with state.lock:
        keys = settled.union(state.hold.reads)
        if len(keys) >= READS_MAX and key not in keys:
            raise ValueError(f"a task can read at most {READS_MAX} keys with ctx.read. Read the remaining keys with a client.")
        if revision is None:
            settled.add(key)
            state.key_reads.settled_replays += 1
        else:
            state.hold.reads.setdefault(key, revision)
    pending = () if state.replay is None else list(state.replay.ledger.pending)
    if state.has_expanded or any(call.kind == "child" for call in pending):
        record_before_children(state)


def _has_changed(history: History, key: str, revision: int) -> bool:
    """Returns whether the task's steps rest on another revision, and someone else has written this one."""
    tracked = history.tracked_reads.get(key)
    return (
        tracked is not None and tracked["is_open"] and revision not in (tracked["revision"], history.written_revisions.get(key))
    )


def record_before_children(state: AttemptState) -> None:
    """Records all reads before the task's next children start, because those may overwrite the keys. Thread-safe."""
    if not state.hold.reads or not state.key_reads.unsaved:
        return
    replay = state.ensure_replay()
    # A replay that gets another value must not replace the one with which the children were called.
    if not replay.mode.is_local and not replay.is_replaying:
        call_on(replay.loop, replay.do_first, record(state, list(state.key_reads.unsaved), None))


def after_recording[T](state: AttemptState, add_children: Callable[[], Future[T]]) -> Future[T]:
    """Works like `record_before_children`, for children that are added outside the journal. Thread-safe."""

    async def record_and_add() -> T:
        await record(state, state.hold.reads.copy(), None)
        return await asyncio.wrap_future(add_children())

    if not state.hold.reads or state.ensure_replay().mode.is_local:
        return add_children()
    return state.requests.start(record_and_add())


async def report_all(state: AttemptState) -> None:
    """Tells the cluster of every read, so that it can check later writes to those keys after `forget_steps`."""
    replay = state.ensure_replay()
    tracked = {key: read["revision"] for key, read in replay.history.tracked_reads.items()}
    unreported = [key for key, revision in state.hold.reads.copy().items() if tracked.get(key) != revision]
    # The cluster still knows the reads from before an earlier `forget_steps`, and those are no longer unsaved.
    if (keys := state.key_reads.unsaved.keys() & unreported) and not replay.mode.is_local:
        await record(state, keys, None)


async def record(state: AttemptState, keys: Collection[str], writer: StepId | None) -> None:
    """Records the values that the task has read from these keys, which the step `writer` or a child may be about to write."""
    replay = state.ensure_replay()
    unsaved = [one for key in sorted(keys) for one in state.key_reads.unsaved.pop(key, {}).values()]
    if replay.ledger.life is Life.CLOSED:
        return
    is_unreported = any(key in state.hold.reads and key not in replay.history.tracked_reads for key in keys)
    if is_unreported and not unsaved and not state.key_reads.has_forgotten:
        await replay.journal.flush()  # Another branch may be recording the read.
    elif is_unreported and not unsaved:
        # The read precedes `forget_steps`. The cluster learns of it again with any row.
        unsaved = [(_row(_latest(replay.history, _FORGOTTEN_PLACE, 0)[1], replay.ledger.delivered, until=-1), b"null")]
    writes: list[Awaitable[None]] = []
    for wire, value in unsaved:
        wire["notes"]["writer"] = writer and writer.to_wire()
        write = replay.journal.write if len(value) <= _IN_LOG_BYTES_MAX else replay.recording.record_offloaded
        writes.append(write(wire, value))
    for written in writes:
        await written


async def drop_settled(state: AttemptState, keys: Collection[str]) -> None:
    """Asks the cluster which reads a write has settled, and stops depending on them."""
    replay = state.ensure_replay()
    if replay.ledger.life is Life.CLOSED or replay.history.tracked_reads.keys().isdisjoint(keys):
        return
    replay.journal.refresh()
    await replay.journal.flush()
    for key in keys:
        tracked = replay.history.tracked_reads.get(key)
        with state.lock:
            if tracked and not tracked["is_open"] and state.hold.reads.get(key) == tracked["revision"]:
                del state.hold.reads[key]
                state.key_reads.settled.add(key)
                replay.journal.report_read_again(key)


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

    if (accepted := _accepted_revision(state, key)) is not None:
        reading = state.requests.start(_read_at(state, key, accepted))
    elif key in state.hold.reads and state.replay is not None and not state.replay.mode.is_local:
        reading = state.requests.start(_read_again(state, key))
    else:
        reading = state.requests.read(state, key)
    reading.add_done_callback(keep)
    return reading


async def _read_again(state: AttemptState, key: str) -> tuple[Any, int]:
    """Reads a key on which the task depends already. If it has changed, a descendant may have settled the earlier read."""
    value, revision = await asyncio.wrap_future(state.requests.read(state, key))
    if revision != state.hold.reads.get(key):
        await drop_settled(state, [key])
    return value, revision


def _accepted_revision(state: AttemptState, key: str) -> int | None:
    """Returns the old revision that a replay must read, if the key has changed and the task's policy accepts that."""
    replay = state.replay
    if replay is None or replay.mode.is_local:
        return None
    tracked = replay.history.tracked_reads.get(key)
    return tracked["revision"] if tracked and tracked["is_accepted"] and replay.is_replaying else None


async def _read_at(state: AttemptState, key: str, revision: int) -> tuple[Any, int]:
    """Reads an old revision. If it has been compacted, this reads the current one, with which the task then runs again."""

    async def old_value() -> Any:
        shown = await state.requests.request("GET", state_path(key), None, {"tenant": state.tenant, "revision": str(revision)})
        return await load(state.blobs, shown["value"])

    if revision == 0:
        return None, 0
    try:
        return await persist(state.hold, old_value), revision
    except GoneError, NotFoundError:
        return await asyncio.wrap_future(state.requests.read(state, key))


def _keep(state: AttemptState, key: str, place: str, row: dict[str, Any], found: tuple[Any, int]) -> None:
    (value, revision), places = found, state.key_reads.unsaved.setdefault(key, {})
    if state.replay is not None and not state.replay.mode.is_local and _has_changed(state.replay.history, key, revision):
        state.changed_key = key
    if place not in places or places[place][0]["notes"]["revision"] != revision:
        places[place] = row, encode(value, "key")
    places[place][0]["notes"] |= {"revision": revision, "until": row["n"]}


async def _replay(state: AttemptState, key: str, place: str, n: int, entry: Entry) -> tuple[Any, int | None]:
    replay = state.ensure_replay()
    history = replay.history
    writer = entry.notes.get("writer")
    written = history.entries.get(StepId.from_wire(writer)) if writer else None
    may_write_again = entry.id.n == n and not replay.mode.is_local and (written is None or not written.has_outcome)
    # The cluster skips or refuses a repeated write over someone else's change.
    is_guarded = _is_settled(history, key, entry) and state.requests.machine_version >= SAFE_DEFAULTS_VERSION
    if may_write_again and not is_guarded:
        found = await asyncio.wrap_future(state.requests.read(state, key))
        if found[1] not in (entry.notes["revision"], history.written_revisions.get(key)):
            await _discard(state, key, place, entry, found[1])
            _keep(state, key, place, _row(_latest(history, place, n)[1], entry.called_after), found)
            return found
    value = await persist(state.hold, lambda: load(state.blobs, decode(entry.result)))
    return value, None if _is_settled(history, key, entry) else entry.notes["revision"]


def _is_settled(history: History, key: str, entry: Entry) -> bool:
    tracked = history.tracked_reads.get(key)
    return tracked is not None and entry.number <= tracked["settled_number"]


async def _discard(state: AttemptState, key: str, place: str, entry: Entry, revision: int) -> None:
    """Replaces a record with an empty one. If no recorded result depends on the old value, the change is not a conflict."""
    replay = state.ensure_replay()
    history = replay.history
    first = replay.history.read_numbers.get(key, 0)
    later = (one for one in history.entries.values() if one.number >= first and one.id.name != _NAME)
    is_used = any(one.status in ("completed", "called") for one in later)
    reread = {} if is_used else {key: revision}
    state.key_reads.replayed.pop(place, None)
    if _is_settled(history, key, entry):
        state.hold.reads[key] = entry.notes["revision"]
        state.warnings.warn(
            "write_kept",
            f"The task repeats its write to the key {key!r}, which someone else has changed since. Check the key's value, and "
            "upgrade the nodes.",
        )
    state.hold.reads.update(reread)
    if key in history.tracked_reads:
        replay.journal.report_read_again(key)
    row = _row(_latest(history, place, entry.id.n)[1], entry.called_after, until=-1, reread=reread)
    await replay.journal.write(row, b"null")
    history.reads |= reread
