"""Request and response schemas for sessions."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any, Final

from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import TURN_ITEMS_MAX
from taskquorum_server.http.field_types import Amount

_ANY_ITEMS: Final = Meta(extra_json_schema={"items": {}})
"""Gives an array of any JSON values an `items` schema. Without one, OpenAPI client generators skip the field."""


class SessionUpdate(Struct, forbid_unknown_fields=True):
    """A turn's changes to its session, which are committed with its result.

    `state` replaces the state. The last `drop_last` items are removed first, then all but the last `keep_last`, and then `append`
    is added. The state and the new items may take 1 MiB together.
    """

    state: Raw | UnsetType = UNSET
    append: Annotated[list[Raw], Meta(max_length=TURN_ITEMS_MAX), _ANY_ITEMS] = []
    drop_last: Amount = 0
    keep_last: Amount | UnsetType = UNSET


class SessionWrite(SessionUpdate, forbid_unknown_fields=True):
    """A client's changes to a session. The state and the new items may take 1 MiB together.

    `state` replaces the state. The last `drop_last` items are removed first, then all but the last `keep_last`, and then `append`
    is added. An empty `title` removes the title. With `create` set to false, a missing session gives 404.

    While a turn that has started is unfinished, only `title` and `append` are accepted, and the items follow the turn's own.
    """

    title: str | UnsetType = UNSET
    create: bool = True


class SessionWritten(Struct):
    """`held` is true if the items wait for the end of a turn.

    `deleted` is present if the request repeats an update whose session has since been deleted. Nothing is stored then, so use a
    new idempotency key.
    """

    revision: int
    held: bool
    deleted: bool | UnsetType = UNSET


class SessionDeleting(Struct):
    """The deletion continues in the background."""

    revision: int
    deleting: bool


class LateItems(Struct):
    """Clients have appended the items from `first_number` on after `turn` was submitted."""

    turn: str
    first_number: int


class SessionShown(Struct, kw_only=True):
    """A session. A list of sessions leaves out `state`, `recent_turns` and `late_items`.

    Items are numbered from 1, and `last_number` is the number of the newest. `turns` counts all turns that were ever submitted.
    `current_turn` is the oldest unfinished one. `used_at` is when a turn was last submitted or ended, or a client wrote.
    `recent_turns` has the ids of the last 100 turns that follow the newest one that has returned, oldest first.
    `late_items` places those turns among the items, unless more than 100 items or 256 KiB follow them.
    `newest_turn` is empty if there has been no turn. `retryable_turn` is the only turn whose function may run again.
    `revision` grows with every change.
    """

    id: str
    tenant: str
    title: str | None
    revision: int
    item_count: int
    last_number: int
    bytes: int
    turns: int
    unfinished_turns: int
    current_turn: str | None
    newest_turn: str
    retryable_turn: str | None
    created_at: datetime
    used_at: datetime
    deleting: bool
    state: Any = UNSET
    recent_turns: list[str] | UnsetType = UNSET
    late_items: list[LateItems] | UnsetType = UNSET


class SessionItems(Struct):
    """Consecutive items, oldest first. If `more` is true, pass `last_number` as `after` to get the next ones.

    `dropped` counts the items that turns have ever removed from the end. New items reuse the numbers of removed ones, so read
    again from the start if `dropped` has changed since your last request.

    The last page of a request without `before` has `held`: the items that clients have appended during the current turn.
    """

    items: Annotated[list[Any], _ANY_ITEMS]
    last_number: int
    dropped: int
    more: bool
    held: Annotated[list[Any], _ANY_ITEMS] | UnsetType = UNSET
