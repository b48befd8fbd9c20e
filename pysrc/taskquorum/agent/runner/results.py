"""Converts a task function's return value into the outcome of its attempt."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

from taskquorum.agent.replay.ledger import Phase
from taskquorum.agent.runner.outcome import Ended
from taskquorum.agent.runtime.persistence import persist
from taskquorum.client.task import Dag
from taskquorum.common import value_losses
from taskquorum.common.json_values import encode_bounded
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX, PAYLOAD_BYTES_MAX

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState


async def completed(state: AttemptState, result: Any) -> Ended:
    """Returns the outcome of an attempt whose function has returned `result`.

    Raises:
        NotJsonError: The result contains a value that cannot be stored as JSON, such as NaN or infinity.
        TooLargeError: The result is too large. A returned `Dag` cannot be offloaded to a blob, because the cluster must read it.
    """
    if (packed := state.packed_result) is not None:
        await persist(state.hold, lambda: packed.upload_large(state.blobs))
    value, bytes_max = (result.to_wire(), PAYLOAD_BYTES_MAX) if isinstance(result, Dag) else (result, OFFLOADED_BYTES_MAX)
    raw = encode_bounded(value, "result", bytes_max)
    if loss := value_losses.of_json(value, raw, "the result"):
        await _warn(state, value_losses.CODE, loss)
    ended = Ended({"status": "completed"}, raw)
    if state.quality is not None:
        ended.wire["quality"] = state.quality
    if (changes := state.session_changes) is not None:
        if "session" in state.assignment:
            ended.session = await persist(state.hold, lambda: changes.encode(state.blobs))
        else:
            await _warn(state, "session_not_changed", "the task is a fork, so its changes to the session were dropped")
    return ended


async def _warn(state: AttemptState, code: str, message: str) -> None:
    """Attaches a warning to the task and waits until it is sent. The cluster accepts warnings only while the attempt runs."""
    replay = state.ensure_replay()
    if replay.ledger.phase is Phase.LOADING:
        with contextlib.suppress(Exception):  # The result is valid even if the warning cannot be stored.
            await replay.journal.load()
    state.warnings.warn(code, message)
    await replay.journal.flush()
