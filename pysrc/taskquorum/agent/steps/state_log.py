"""Stores a framework's own state in the journal, for frameworks that resume from that state instead of being replayed."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from typing import TYPE_CHECKING, Any, Final

from taskquorum.agent.replay import values
from taskquorum.agent.replay.call import DurableCall, skippable
from taskquorum.agent.replay.history import StepId
from taskquorum.agent.replay.journal import ProxyLimitError, for_function
from taskquorum.agent.replay.ledger import Life, Phase
from taskquorum.agent.runtime.callers import EngineFuture, ThreadCaller, running_loop
from taskquorum.agent.runtime.persistence import persist
from taskquorum.agent.steps import entries
from taskquorum.common.json_values import decode
from taskquorum.common.offloading import load
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

KEY: Final = "state-log"


class StateLog:
    """An append-only list of JSON values in the task's journal. It is returned by `Context.state_log`. Thread-safe.

    Unlike steps, the values are not matched with calls. A later attempt reads all of them at once and continues from the state
    that they describe. Only the attempt that holds the task can write, and the values are deleted together with the task's steps.

    Attributes:
        earlier: The values that earlier attempts have saved, oldest first.
        shared: A dictionary for state that is derived from the log. It lasts for as long as this run of the task function.
    """

    def __init__(self, state: AttemptState, name: str) -> None:
        self.earlier: list[Any] = []
        self.shared: dict[str, Any] = {}
        self._state = state
        self._name = name
        self._replay = state.ensure_replay()
        self._unsaved: deque[tuple[Any, bool]] = deque()
        self._last: StepId | None = None
        self._turn = asyncio.Lock()
        self._is_read = False

    def append(self, value: Any, *, is_progress: bool = False) -> None:
        """Adds a value to the log. It is durable after the next call of `save`.

        Args:
            value: A JSON value.
            is_progress: Whether the task has got further than before. Like a new step, this resets its count of failed attempts.
        """
        self._unsaved.append((value, is_progress))

    def save(self) -> Coroutine[Any, Any, None]:
        """Writes the appended values as one journal entry. Await it in an async function. If it fails, the attempt ends."""
        return self._perform(self._save)  # type: ignore[no-any-return]

    @contextlib.contextmanager
    def skippable(self, place: Callable[[], str]) -> Iterator[None]:
        """Marks the durable calls of a `with` block as work that a later attempt may skip, because the log contains its result.

        Args:
            place: A function that is called for each durable call, and returns the name of the piece of work that makes the call.
                The name acts like a `ctx.scope`. It must be unique in the task and the same in every attempt.
        """
        outer = skippable.get()
        skippable.set(place)
        try:
            yield
        finally:
            skippable.set(outer)

    def rewind(self, place: Callable[[], str]) -> Coroutine[Any, Any, None]:
        """Lets the calls in a `skippable` block be made again in this attempt. They then get their recorded outcomes, as in a
        replay.

        Args:
            place: The function that was passed to `skippable`. The block's calls that are still in progress are awaited first.
        """

        async def release() -> None:
            while waiter := next((call.waiter for call in self._replay.ledger.pending if call.place is place), None):
                await self._after(waiter.future)
            matcher = self._replay.ledger.matcher
            recorded = self._replay.history.entries
            released = {identity: call for identity, call in matcher.claims.items() if call.place is place}
            for identity in released:
                del matcher.claims[identity]
                if identity in recorded:
                    matcher.add(recorded[identity])
            self._replay.ledger.positions.forget({call.group for call in released.values()})

        return entries.perform(self._state, [], release, lambda _: None)  # type: ignore[no-any-return]

    async def _after(self, future: asyncio.Future[None]) -> None:
        """Waits for another caller's future without cancelling it, and in a way that allows the task to be suspended."""
        done: asyncio.Future[bool] = EngineFuture(loop=self._replay.loop)
        future.add_done_callback(lambda _: _settle(done, True))
        await done
        if self._replay.ledger.life is not Life.ACTIVE:
            raise self._replay.ledger.interruption()

    def _perform(self, work: Callable[[], Coroutine[Any, Any, None]]) -> Any:
        if running_loop() is None and not self._state.branches.is_abandoned:
            # Bypass `perform`, which raises Cancelled only once per task. This may be a framework's background thread, where the
            # exception would be ignored and the cancellation lost.
            return ThreadCaller().block(self._replay.loop, self._in_turn(work))
        return entries.perform(self._state, [], functools.partial(self._in_turn, work), lambda _: None)

    async def _in_turn(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs the work after all earlier work. It continues if the caller is cancelled, so that the log never has a gap."""
        replay = self._replay
        done: asyncio.Future[bool] = EngineFuture(loop=replay.loop)

        async def run() -> None:
            async with self._turn:
                # Save nothing once the attempt is stopping. The framework sees the interruption as an error, and would store that
                # error in its state.
                if replay.ledger.life is Life.ACTIVE:
                    try:
                        await work()
                    except Exception as error:  # noqa: BLE001 — it ends the attempt.
                        replay.end(for_function(error))
                    else:
                        _settle(done, True)

        # Registering the work as running keeps the task from being suspended in the middle of it.
        replay.execution.start_work(call := DurableCall("step", self._name, KEY), run())
        assert call.task is not None
        call.task.add_done_callback(lambda _: _settle(done, False))
        if not await done:
            raise replay.ledger.interruption()

    async def _read(self) -> None:
        if self._is_read:
            return
        ledger = self._replay.ledger
        found = [one for one in self._replay.history.entries.values() if one.group == (self._name, KEY) and one.has_outcome]
        for entry in sorted(found, key=lambda one: one.id.n):
            stored = await persist(self._state.hold, functools.partial(load, self._state.blobs, decode(entry.result)))
            self.earlier += values.decode_result(stored)
            self._last = entry.id
            ledger.skipped_until = max(ledger.skipped_until, entry.called_after)
        self._is_read = True

    async def _save(self) -> None:
        batch = [self._unsaved.popleft() for _ in range(len(self._unsaved))]
        if not batch:
            return
        replay = self._replay
        last = self._last
        self._last = StepId(self._name, KEY, 0 if last is None else last.n + 1)
        # Order each entry after the previous one. Retrying the task from a step then removes only the end of the log, and never
        # leaves a gap.
        after = max(replay.ledger.delivered, 0 if last is None else replay.history.entries[last].order)
        wire = {"kind": "step", **self._last.to_wire(), "status": "completed", "called_after": after}
        wire["notes"] = {"optional": True, "unordered": True}
        if any(is_progress for _, is_progress in batch):
            wire["advances"] = True
        result = values.encode_result([value for value, _ in batch])
        if len(result) <= PAYLOAD_BYTES_MAX:
            with contextlib.suppress(ProxyLimitError):
                return await replay.journal.write(wire, result)
        await replay.recording.record_offloaded(wire, result)


def _settle(future: asyncio.Future[bool], value: bool) -> None:
    if not future.done():
        future.set_result(value)


def open_log(state: AttemptState, name: str) -> Any:
    """Returns the log with this name, after reading it. An async caller gets a coroutine."""

    async def find() -> StateLog:
        replay = state.ensure_replay()
        if replay.ledger.phase is Phase.LOADING:
            await replay.load()
        if (log := replay.logs.get(name)) is None:
            log = replay.logs[name] = StateLog(state, name)
        if not log._is_read:
            await log._in_turn(log._read)
        return log

    return entries.perform(state, [], find, lambda log: log)
