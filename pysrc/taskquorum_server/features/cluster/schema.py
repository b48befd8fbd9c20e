"""Bodies of the calls that change the cluster and its members."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from taskquorum_server._native import SKIP_MS_MAX
from taskquorum_server.http.field_types import TEN_YEARS_MS, Name, WaitMs

NodeId = Annotated[str, Meta(pattern="^[A-Za-z0-9._-]{1,255}$")]
RaftAddress = Annotated[str, Meta(pattern="^.+:[0-9]{1,5}$", max_length=512)]
MemberRole = Literal["voter", "learner", "observer"]
MEMBER_WAIT_MS = 5_000
"""How long a change of the members is waited for unless the call says otherwise."""


class DrainBody(Struct, forbid_unknown_fields=True):
    deadline_ms: Annotated[int, Meta(ge=0, le=TEN_YEARS_MS)] = 3_600_000


class VerifyBody(Struct, forbid_unknown_fields=True):
    """`timeout_ms`: how long to wait for the nodes; what is there by then is answered."""

    timeout_ms: Annotated[int, Meta(ge=100, le=3_600_000)] = 60_000


class MemberAdd(Struct, forbid_unknown_fields=True):
    node_id: NodeId
    address: RaftAddress | None = None
    role: MemberRole = "voter"
    replace: NodeId | None = None
    wait_ms: WaitMs = MEMBER_WAIT_MS


class SkipTimeBody(Struct, forbid_unknown_fields=True):
    """Sleeps, backoffs, timeouts, rates and leases move by `skip_ms`; dates and schedules follow the wall clock and stay."""

    skip_ms: Annotated[int, Meta(ge=0, le=SKIP_MS_MAX)]


class TransferBody(Struct, forbid_unknown_fields=True):
    to: Name | None = None
