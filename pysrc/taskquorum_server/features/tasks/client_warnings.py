"""Reads the warnings that a client attaches to the tasks that it submits.

They come in a header, because a field would change the body that an idempotency key stands for.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from taskquorum.common.protocol import WARNINGS_HEADER
from taskquorum.errors import InvalidError
from taskquorum_server.features.tasks.normalize import Submit
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd

WARNINGS_MAX: Final = 8
HEADERS: Final = {
    WARNINGS_HEADER: f"A JSON array of up to {WARNINGS_MAX} warnings for the submitted tasks, each with `code` and `message`. "
    "For an array of tasks, `items` is a hexadecimal number whose bit N selects item N. An item gets its first warning only."
}
_HEADER: Final = WARNINGS_HEADER.lower()


class ClientWarning(msgspec.Struct):
    code: Annotated[str, Meta(min_length=1, max_length=64)]
    message: Annotated[str, Meta(max_length=1_000)]
    items: Annotated[str, Meta(pattern="^[0-9a-f]+$", max_length=1_000)] = "1"


_decode: Final = msgspec.json.Decoder(Annotated[list[ClientWarning], Meta(max_length=WARNINGS_MAX)]).decode


def of_request(call: Call) -> Sequence[ClientWarning]:
    """Returns the request's warnings. Raises InvalidError if the header is malformed."""
    if (header := call.request.headers.get(_HEADER)) is None:
        return ()
    try:
        warnings: list[ClientWarning] = _decode(header)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise InvalidError(
            f"the {WARNINGS_HEADER} header is invalid: {error}. Send a JSON array of objects with a code and a message",
            field=WARNINGS_HEADER,
        ) from None
    return warnings


def attach(warnings: Sequence[ClientWarning], item: Submit, position: int) -> None:
    """Adds the warning for the item at this position of the request to its task, or to the parent of its graph."""
    for warning in warnings:
        if int(warning.items, 16) >> position & 1:
            item.command.tasks[0].warnings = [cmd.Warning(warning.code, message=warning.message)]
            return
