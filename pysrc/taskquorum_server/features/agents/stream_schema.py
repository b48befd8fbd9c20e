"""What agents send and get on their stream and with their reports."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.protocol import BATCH_ITEMS_MAX, HELD_MAX
from taskquorum_server.features.agents import answers as agents_answers
from taskquorum_server.features.agents.schema import (
    Bid,
    Held,
    TaskFinished,
    TaskProgress,
)
from taskquorum_server.features.human_input import answers as human_input_answers
from taskquorum_server.http.field_types import AgentEpoch
from taskquorum_server.http.problem_answers import Problem


class StreamBody(Struct, forbid_unknown_fields=True):
    """A newer `seq` ends the stream before it. What is `held` is not sent again."""

    agent_epoch: AgentEpoch
    seq: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)] = 0
    held: Annotated[list[Held], Meta(max_length=HELD_MAX)] = []


class ReportedProgress(TaskProgress, forbid_unknown_fields=True):
    """`sequence` counts an attempt's reports from 1: one that is not newer than the last changes nothing."""

    sequence: Annotated[int, Meta(ge=0, le=(1 << 32) - 1)] = 0


class ReportBody(Struct, forbid_unknown_fields=True):
    """`begun` lists attempts that run for some time already, or that wait for the word that they may begin; a result implies its
    start. Each item is judged alone."""

    agent_epoch: AgentEpoch
    begun: Annotated[list[Held], Meta(max_length=BATCH_ITEMS_MAX)] = []
    results: Annotated[list[TaskFinished], Meta(max_length=BATCH_ITEMS_MAX)] = []
    progress: Annotated[list[ReportedProgress], Meta(max_length=BATCH_ITEMS_MAX)] = []
    bids: Annotated[list[Bid], Meta(max_length=BATCH_ITEMS_MAX)] = []


class StreamLine(Struct):
    """A line has one of these. `ping` comes first, and when nothing else came for 5 s; after `end` the agent opens its stream at
    another node (`stopping`), registers again (`stale_agent`, `unknown_agent`), or has a newer one (`superseded`)."""

    assign: agents_answers.Assignment | UnsetType = UNSET
    command: agents_answers.AgentCommand | UnsetType = UNSET
    call: human_input_answers.Call | UnsetType = UNSET
    ping: int | UnsetType = UNSET
    end: Literal["stopping", "stale_agent", "unknown_agent", "superseded"] | UnsetType = UNSET


class Registered(agents_answers.Registered):
    stream: bool = True
    """The server has `/agents/{id}/stream` and `/agents/{id}/report`."""


class ReportedItem(Struct):
    """`accepted: true`, or the problem. What could not be read has neither `task_id` nor `epoch`."""

    task_id: str | None
    epoch: int | None
    accepted: bool
    problem: Problem | UnsetType = UNSET


class ReportedResult(ReportedItem):
    conflict: str | UnsetType = UNSET
    """The result was taken and does not count, as it rests on keys that have changed: the id of the conflict."""


class ReportAnswer(Struct):
    """Each list in the order of the request."""

    begun: list[ReportedItem]
    results: list[ReportedResult]
    progress: list[ReportedItem]
    bids: list[ReportedItem] | UnsetType = UNSET
