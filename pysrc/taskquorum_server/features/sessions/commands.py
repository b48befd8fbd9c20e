"""Converts the session fields of a submitted task, or of a turn's result, into fields of state machine commands."""

from __future__ import annotations

import re
from typing import Final

from msgspec import UNSET

from taskquorum.common.protocol import PAYLOAD_BYTES_MAX, SESSION_NAME_BYTES_MAX
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.features.sessions.schema import SessionUpdate
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.node import commands as cmd

TITLE_BYTES_MAX: Final = 255
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def checked_name(name: str, field: str) -> str:
    if (size := len(name.encode())) > SESSION_NAME_BYTES_MAX:
        raise InvalidError(f"the name of a session must have at most {SESSION_NAME_BYTES_MAX} bytes, got {size}", field=field)
    if _CONTROL.search(name):
        raise InvalidError(f"the name of a session must not contain control characters, got {name!r}", field=field)
    if name in (".", ".."):
        raise InvalidError(f"a session cannot be named {name!r}, because HTTP clients drop that segment from a URL", field=field)
    return name


def checked_title(title: str, field: str) -> str:
    if (size := len(title.encode())) > TITLE_BYTES_MAX:
        raise InvalidError(f"the title of a session must have at most {TITLE_BYTES_MAX} bytes, got {size}", field=field)
    return title


def turn_of(task: TaskSubmit, base: str) -> cmd.Turn | None:
    if task.session is not UNSET:
        title = checked_title(task.session_title, f"{base}/session_title")
        return cmd.Turn(checked_name(task.session, f"{base}/session"), when_busy=task.when_busy, title=title)
    if task.session_title:
        raise InvalidError("session_title needs a session. Set session, or remove session_title", field=f"{base}/session_title")
    if task.when_busy != "queue":
        raise InvalidError("when_busy needs a session. Set session, or remove when_busy", field=f"{base}/when_busy")
    return None


def update_of(update: SessionUpdate, field: str) -> cmd.ConversationUpdate:
    state = None if update.state is UNSET else update.state
    if (size := len(state or b"") + sum(map(len, update.append))) > PAYLOAD_BYTES_MAX:
        raise ProblemError(
            f"the session's new state and items have {size} bytes, but the limit is {PAYLOAD_BYTES_MAX} bytes. Upload large "
            "values as blobs (docs/guides/files.md)",
            status=413,
            code="payload_too_large",
            field=field,
        )
    return cmd.ConversationUpdate(
        state=state,
        append=update.append,
        drop_last=update.drop_last,
        keep_last=None if update.keep_last is UNSET else update.keep_last,
    )
