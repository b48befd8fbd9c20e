"""Implements `check_replay`, which replays a task function once after it has returned and reports what differs.

One run cannot show that an argument varies. Without this check, such a mistake appears only at the first crash or wait.
"""

from __future__ import annotations

import asyncio
import contextvars
import copy
import traceback
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

from taskquorum.agent.attempt.state import AttemptState
from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import Suspended, TaskFailed
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.host import Holding, Requests
from taskquorum.agent.replay.journal import Journal
from taskquorum.agent.replay.read_only_journal import ReadOnlyJournal
from taskquorum.agent.runner.checked_replay import CheckedReplay, Found
from taskquorum.agent.runner.invocation import invoke
from taskquorum.agent.runner.outcome import ended_by
from taskquorum.agent.runtime.callers import call_on, spawn
from taskquorum.agent.runtime.tracebacks import users_line
from taskquorum.agent.step_inputs.fingerprint import Inputs
from taskquorum.client.locks import Lock
from taskquorum.client.task import Dag
from taskquorum.common.json_values import decode

if TYPE_CHECKING:
    from taskquorum.agent.attempt.requests import AgentRequests

CODE: Final = "replay_differs"
SLACK_S: Final = 30.0
"""The check is abandoned if it takes this many seconds longer than the run itself."""
_REMEDY: Final = "Base the function only on the task's data and on the results of steps."


async def invoke_and_check(context: Context, function: Callable[..., Any], data: Any, is_coroutine: bool | None = None) -> Any:
    """Works like `invoke`, and then replays the function if it has recorded anything."""
    state = context._state
    began_at = context._state.requests.loop.time()
    fresh_data, inputs, checkpoint = copy.deepcopy((data, context.inputs, state.assignment.get("checkpoint")))
    result = await invoke(context, function, data, is_coroutine)
    if state.replay is None or not state.replay.history.entries or state.is_interrupted:
        return result
    check = _Check(state, inputs, checkpoint if state.forgotten_at is None else decode(state.forgotten_at))
    for found in await check.run(function, fresh_data, result, state.requests.loop.time() - began_at + SLACK_S):
        if state.replay.has_warned(found.message):
            continue
        message = found.message if found.line is None else f"at {found.line}, {found.message}"
        if state.fails_on_warnings:
            raise TaskFailed(found.code, message, retryable=False)
        state.warnings.warn(found.code, message)
    await state.replay.journal.flush()
    return result


class _ReadOnlyReplay(CheckedReplay):
    is_cut_short = False

    def open_journal(
        self, requests: Requests, hold: Holding, on_change: Callable[[Sequence[Entry]], None], restart: Callable[[], None]
    ) -> Journal:
        journal = ReadOnlyJournal(requests, hold, on_change, restart)
        journal.on_forget = self.cut_short
        return journal

    def cut_short(self, *arguments: Any) -> NoReturn:
        """Ends the check at a call that cannot be imitated."""
        self.is_cut_short = True
        call_on(self.engine.loop, self.engine.end, Suspended({"await": {}}))
        raise Suspended({"await": {}})


class _Check:
    """One replay. It takes the place of the attempt's `AgentRequests`, and passes on only reads and blob transfers."""

    histories = steps = None

    def __init__(self, state: AttemptState, inputs: Mapping[str, Any], checkpoint: Any) -> None:
        real = state.requests
        self.loop = real.loop
        self.agent_id = real.agent_id
        self.machine_version = real.machine_version
        self.has_stream = False
        self.request = real.request
        self.read = real.read
        self.blobs = real.blobs
        self.start = real.start
        # The steps to replay are newer than the revision of the delivery.
        assignment = {**state.assignment, "has_steps": True, "checkpoint": checkpoint, "revision": 0}
        self._context = Context(
            assignment, inputs, state.hold.lease, self._drop_report, cast("AgentRequests", self), strict_replay=True
        )
        self._checked = _ReadOnlyReplay(self._context._state, now_us=0)
        self.expand = self._checked.cut_short

    async def run(self, function: Callable[..., Any], data: Any, expected: Any, limit_s: float) -> list[Found]:
        replaying = spawn(self.loop, self._difference(function, data, expected), contextvars.copy_context())
        try:
            await asyncio.wait([replaying], timeout=limit_s)
        finally:
            self._context._state.lose("the replay check has finished")
            replaying.cancel()
        found = (
            replaying.result() if replaying.done() else Found(CODE, f"the function did not finish in {limit_s:.0f} s. {_REMEDY}")
        )
        if found is None:
            return self._checked.cautions
        return [*self._checked.cautions, found._replace(code=CODE, message=f"a test replay found a difference: {found.message}")]

    async def _difference(self, function: Callable[..., Any], data: Any, expected: Any) -> Found | None:
        checked = self._checked
        result = None
        error = None
        before = _digest(expected)
        try:
            result = await invoke(self._context, function, data)
        except BaseException as raised:  # noqa: BLE001 — the real run has succeeded, so any error is only a difference.
            error = raised
        if checked.is_cut_short or checked.found is not None:
            return checked.found
        if error is not None and not isinstance(error, Suspended):
            line = users_line(traceback.extract_tb(error.__traceback__))
            return Found(CODE, f"the function raises {ended_by(error).reason[:200].rstrip('.')}. {_REMEDY}", line=line)
        if (found := checked.first_difference()) is not None:
            return found._replace(message=f"{found.message} {_REMEDY}")
        if error is None and _digest(result) != before:
            return Found(CODE, f"the function returns {result!r:.200} instead of {expected!r:.200}. {_REMEDY}")
        new = next((call for call in checked.held if call.id is None), None)
        if error is None or new is None or checked.is_setup_missing:
            return None
        return Found(CODE, f"the function calls {new.title}, which the run itself did not call. {_REMEDY}", line=new.line)

    def _drop_report(self) -> None:
        if (report := self._context._state.progress.take()) is not None:
            report.settle()

    def has_free_slot(self) -> bool:
        return True

    def emit(self, *event: Any) -> None:
        """Drops the output, which the real run has sent."""

    def send_output(self, key: object) -> None:
        """There is no output to send."""

    def spend(self, state: AttemptState, cost: dict[str, int]) -> Future[None]:
        return self.start(asyncio.sleep(0))

    def lock(self, state: AttemptState, name: str, body: dict[str, Any], tenant: str | None, timeout_s: float | None) -> Lock:
        """Ends the check, because code outside steps must not run in the block without holding the lock."""
        self._checked.cut_short()


def _digest(result: Any) -> str | None:
    return None if isinstance(result, Dag) else Inputs(result).fingerprint
