"""Words the question that asks a person whether an effect has happened."""

from __future__ import annotations

from typing import Final

import orjson

from taskquorum.agent.replay.call import DurableCall, title_of
from taskquorum.agent.replay.history import Entry, StepId
from taskquorum.agent.replay.records import Doubt, Notes, Shared
from taskquorum.common.json_values import printable

BEFORE_CHECKPOINT: Final = "before the task's checkpoint"
EARLIER_CALL: Final = "The earlier call "
"""The start of the line that describes the two calls."""
DESCRIPTION_BYTES_MAX: Final = 900
"""Maximum size of the description of one call. The whole prompt must fit into 4 KiB."""

_ASK: Final = "Was the work of this call already done? Answer true to skip the call, or false to make it."
_DIFFERENT: Final = "If the two calls are for different things, answer false, and give each its own key=."
_PROMPTS: Final[dict[Doubt, str]] = {
    "lost": "The effect {} was begun, and its outcome was lost. Was it done? Answer true or false.",
    "repeat": f"An earlier call of the effect {{}} may have happened, and this call may repeat it. {_ASK} {_DIFFERENT}",
    "checkpoint": f"An earlier attempt may have called the effect {{}} {BEFORE_CHECKPOINT}. {_ASK} {_DIFFERENT} If they are the "
    "same, avoid this question by skipping the call when the task has a checkpoint.",
    "restart": f"This work has started again, and its earlier run may have called the effect {{}}. {_ASK} {_DIFFERENT}",
}
_KEPT: Final = f"This work has started again, and has kept an earlier call of the effect {{}}. {_ASK}"
_IN_COMMON: Final[dict[Shared, str]] = {
    "key": " Both have the same key.",
    "inputs": " Both have the same inputs.",
    "line": " They may come from the same line of code, and so may other calls among the task's steps.",
}


def prompt(doubt: Doubt, call: DurableCall) -> str:
    """Returns the question. Its first line depends only on the doubt and the effect's name, so that a test can answer it."""
    assert call.id is not None
    repeats = call.extra_notes.get("repeats") if doubt != "lost" else None
    is_kept = doubt == "restart" and repeats is not None
    question = _KEPT if is_kept else _PROMPTS["checkpoint" if doubt == "unverifiable" else doubt]
    lines = [question.format(repr(call.name))]
    if call.earlier is not None or repeats is not None:
        in_common = _IN_COMMON.get(repeats[1], "") if repeats else ""
        lines.append(f"{EARLIER_CALL}{_earlier(call.earlier)}. This call is {_described(call.id, call.extra_notes)}.{in_common}")
    elif doubt == "restart":
        lines.append("No record shows whether it did, as after a restore from a backup. Check before you answer.")
    if call.own_key:
        lines.append(f"This is call number {call.id.n + 1} with that name and the key {call.own_key!r:.200}.")
    elif call.id.n:
        lines.append(f"This is call number {call.id.n + 1} with that name.")
    return "\n".join(lines)


def _earlier(entry: Entry | None) -> str:
    if entry is None:
        return "has no record any more, because forget_steps has deleted it"
    state = "has completed" if entry.status == "completed" else "has no result"
    if "recovered" in entry.notes:
        state = "was skipped, because its work had already been done"
    return f"{state}. It is step {entry.number}, {_described(entry.id, entry.notes)}"


def _described(step: StepId, notes: Notes) -> str:
    """Describes a call, with its inputs if they are recorded in its notes."""
    text = title_of("effect", step.name, step.key)
    if "input" in notes:
        text += f" with the inputs {orjson.dumps(notes['input']).decode()}"
    raw = printable(text, DESCRIPTION_BYTES_MAX + 1).encode()
    if len(raw) <= DESCRIPTION_BYTES_MAX:
        return raw.decode()
    return raw[:DESCRIPTION_BYTES_MAX].decode(errors="ignore") + "…"
