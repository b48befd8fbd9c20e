"""Removes the data for replays from a page of steps, so that a token that may only read cannot test a guess of a step's input."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import Raw

from taskquorum.common import rewind
from taskquorum.common.display_notes import REDACTED, REPLAY_SCOPES, STEP_NOTES, TASK_NOTES, for_display
from taskquorum_server.auth.access import Principal
from taskquorum_server.mirror.storable import without_half_pairs

type _Fields = dict[str, Raw]
"""A JSON object whose values are not decoded, so that users' values reach the client unchanged."""

_object: Final = msgspec.json.Decoder(dict[str, Raw])
_objects: Final = msgspec.json.Decoder(list[dict[str, Raw]])
_NULL: Final = Raw(b"null")
_INPUT_ROW_NAME: Final = b'"input"'


def may_replay(principal: Principal) -> bool:
    """Returns whether the caller gets a task's steps with the data for replays."""
    return any(map(principal.holds, REPLAY_SCOPES))


def redacted(text: bytes) -> bytes:
    """Returns a page of `GET /tasks/{id}/steps` with only the data that is meant for people."""
    try:
        return _redacted_page(text)
    except msgspec.DecodeError, UnicodeError:  # Earlier releases have stored unpaired surrogates, which msgspec rejects.
        return _redacted_page(without_half_pairs(text.decode(errors="replace")).encode())


def _redacted_page(text: bytes) -> bytes:
    page = _object.decode(text)
    page.pop("replacement", None)  # It has the fingerprint of the step whose result is replaced.
    notes = for_display(_object.decode(page["notes"]), TASK_NOTES)
    items = [_redacted_row(row) for row in _objects.decode(page["items"])]
    return msgspec.json.encode({**page, "notes": notes, "items": items, REDACTED: True})


def _redacted_row(row: _Fields) -> dict[str, object]:
    """Empties a row that only a replay reads. The row stays, because the mirror continues from the last number that it got."""
    shown: dict[str, object] = dict(row)
    if "notes" not in row:
        return shown
    notes = _object.decode(row["notes"])
    shown["notes"] = for_display(notes, STEP_NOTES)
    decoded = {"notes": notes}
    # The changes to watched values include digests of module variables, and the row's key is a hash of those changes.
    is_replay_detail = rewind.is_input_row(decoded) and bytes(row["name"]) != _INPUT_ROW_NAME
    if is_replay_detail:
        shown["key"] = f"hidden-{int(bytes(row['number']))}"
    # A framework's saved state can include digests of `ctx.step_identity`, which depends on the step's inputs.
    hides_result = is_replay_detail or rewind.is_state_log(decoded)
    if hides_result and "result" in row:
        shown["result"] = _NULL
    return shown
