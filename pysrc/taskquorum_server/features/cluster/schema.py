"""Request bodies for changing the cluster and its members."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from taskquorum_server._native import SKIP_MS_MAX
from taskquorum_server.http.field_types import TEN_YEARS_MS, Name, WaitMs

NodeId = Annotated[str, Meta(pattern="^[A-Za-z0-9._-]{1,255}$")]
RaftAddress = Annotated[str, Meta(pattern="^.+:[0-9]{1,5}$", max_length=512)]
MemberRole = Literal["voter", "learner", "observer"]
MEMBER_WAIT_MS = 5_000
"""Default time that a request waits for a membership change to complete."""


class DrainBody(Struct, forbid_unknown_fields=True):
    deadline_ms: Annotated[int, Meta(ge=0, le=TEN_YEARS_MS)] = 3_600_000


class VerifyBody(Struct, forbid_unknown_fields=True):
    """`timeout_ms` is how long to wait for the nodes. The response contains the results that have arrived by then."""

    timeout_ms: Annotated[int, Meta(ge=100, le=3_600_000)] = 60_000


class MemberAdd(Struct, forbid_unknown_fields=True):
    node_id: NodeId
    address: RaftAddress | None = None
    role: MemberRole = "voter"
    replace: NodeId | None = None
    wait_ms: WaitMs = MEMBER_WAIT_MS


class SkipTimeBody(Struct, forbid_unknown_fields=True):
    """Advances sleeps, backoffs, timeouts, rate limits and leases by `skip_ms`. Dates and schedules use the wall clock and are
    not affected.
    """

    skip_ms: Annotated[int, Meta(ge=0, le=SKIP_MS_MAX)]


class TransferBody(Struct, forbid_unknown_fields=True):
    to: Name | None = None


class AccessControlBody(Struct, forbid_unknown_fields=True):
    """With `required: false`, nodes may start and join without access control and without proving their membership."""

    required: bool
