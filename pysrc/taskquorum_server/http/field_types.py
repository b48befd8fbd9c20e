"""Field types shared by the request bodies of several features. msgspec validates them, and OpenAPI is generated from them.

Unknown fields are rejected. User data stays `Raw`: it is checked to be valid JSON but never decoded.
"""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Raw, Struct

from taskquorum.common.protocol import WAIT_MS_MAX
from taskquorum_server._native import BUDGET_UNITS_MAX, TASK_QUOTAS_MAX

TEN_YEARS_MS = 315_360_000_000
INTEGER_MAX = (1 << 63) - 1

Uuid = Annotated[
    str,
    Meta(pattern="^[0-9a-fA-F]{8}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{4}-[0-9a-fA-F]{12}$", min_length=36, max_length=36),
]
Name = Annotated[str, Meta(min_length=1, max_length=255)]
TaskType = Annotated[str, Meta(min_length=1, max_length=50)]
Text = Annotated[str, Meta(max_length=4096)]
Milliseconds = Annotated[int, Meta(ge=0, le=TEN_YEARS_MS)]
Amount = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]
Level = Annotated[float, Meta(ge=0, le=1)]
Priority = Annotated[int, Meta(ge=-10, le=10)]
Epoch = Annotated[int, Meta(ge=0, le=(1 << 32) - 1)]
AgentEpoch = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]
Moment = Annotated[datetime, Meta(tz=True, description="An RFC 3339 time with a time zone.")]
Labels = Annotated[dict[Name, Annotated[str, Meta(max_length=255)]], Meta(max_length=64)]
Resources = Annotated[dict[Name, Amount], Meta(max_length=64)]
MONEY_TEXT_SCHEMA = {"type": "string", "pattern": "^[0-9]{1,9}(\\.[0-9]{1,6})? [A-Z]{3}$"}
MONEY_AS_TEXT = Meta(
    extra_json_schema={"patternProperties": {"^money$": {"anyOf": [{"type": "integer", "minimum": 0}, MONEY_TEXT_SCHEMA]}}}
)
"""Documents that the unit `money` can be an amount such as "0.50 USD". `money_fields` rewrites it before it is decoded."""
Costs = Annotated[dict[Name, Amount], Meta(max_length=64), MONEY_AS_TEXT]
Limits = Annotated[dict[Name, Amount], Meta(min_length=1, max_length=BUDGET_UNITS_MAX), MONEY_AS_TEXT]
MaxCost = Amount | Limits
Quotas = Annotated[list[Name], Meta(min_length=1, max_length=TASK_QUOTAS_MAX)]
Artefacts = Annotated[list[Name], Meta(max_length=64)]
WaitMs = Annotated[int, Meta(ge=0, le=WAIT_MS_MAX)]
Random128 = Annotated[str, Meta(pattern="^[0-9a-f]{32}$", description="16 random bytes, as 32 hexadecimal digits.")]


def empty_object() -> Raw:
    return Raw(b"{}")


def json_null() -> Raw:
    return Raw(b"null")


class EmptyBody(Struct, forbid_unknown_fields=True):
    """An empty body, or an empty JSON object."""


class DocumentDeleted(Struct):
    revision: int


PreviewMark = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=64,
        description="The `preview` of a preview. The request then fails with 412 unless it still does what that showed.",
    ),
]
