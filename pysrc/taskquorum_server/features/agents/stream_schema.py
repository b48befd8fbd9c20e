"""Request and response schemas of the agent stream and of agent reports."""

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
    """Opens an agent's stream. A higher `seq` ends the previous stream. Attempts listed in `held` are not sent again."""

    agent_epoch: AgentEpoch
    seq: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)] = 0
    held: Annotated[list[Held], Meta(max_length=HELD_MAX)] = []


class ReportedProgress(TaskProgress, forbid_unknown_fields=True):
    """Progress of an attempt. `sequence` numbers the attempt's reports from 1, and a report that is not newer than the last is
    ignored.
    """

    sequence: Annotated[int, Meta(ge=0, le=(1 << 32) - 1)] = 0


class ReportBody(Struct, forbid_unknown_fields=True):
    """An agent's report. Each item is accepted or rejected independently.

    `begun` lists attempts that have been running for a while, or that are waiting for confirmation before they start. A result
    implies that its attempt started.
    """

    agent_epoch: AgentEpoch
    begun: Annotated[list[Held], Meta(max_length=BATCH_ITEMS_MAX)] = []
    results: Annotated[list[TaskFinished], Meta(max_length=BATCH_ITEMS_MAX)] = []
    progress: Annotated[list[ReportedProgress], Meta(max_length=BATCH_ITEMS_MAX)] = []
    bids: Annotated[list[Bid], Meta(max_length=BATCH_ITEMS_MAX)] = []


class StepsNotice(Struct):
    """Tells a running attempt that an answer or a child's outcome may have arrived. Read the steps if `last_number` is new."""

    task_id: str
    epoch: int
    last_number: int


class StreamLine(Struct):
    """One line of an agent's stream. Exactly one field is set.

    `ping` is the first line, and is sent again after 5 s without other lines. `end` gives the reason why the stream closes. After
    `stopping`, connect to another node. After `stale_agent` or `unknown_agent`, register again. `superseded` means that the agent
    has opened a newer stream.
    """

    assign: agents_answers.Assignment | UnsetType = UNSET
    command: agents_answers.AgentCommand | UnsetType = UNSET
    call: human_input_answers.Call | UnsetType = UNSET
    steps: StepsNotice | UnsetType = UNSET
    ping: int | UnsetType = UNSET
    end: Literal["stopping", "stale_agent", "unknown_agent", "superseded"] | UnsetType = UNSET


class Registered(agents_answers.Registered):
    stream: bool = True
    """True if the server supports `/agents/{id}/stream` and `/agents/{id}/report`."""


class ReportedItem(Struct):
    """The outcome of one reported item: either `accepted` is true, or `problem` says why the item was rejected.

    `task_id` and `epoch` are null if the item could not be parsed.
    """

    task_id: str | None
    epoch: int | None
    accepted: bool
    problem: Problem | UnsetType = UNSET


class ReportedResult(ReportedItem):
    conflict: str | UnsetType = UNSET
    """The id of a conflict. Present if the result was accepted but discarded because keys that the task read have changed."""


class ReportAnswer(Struct):
    """The outcomes of a report. Each list has the same order as in the request."""

    begun: list[ReportedItem]
    results: list[ReportedResult]
    progress: list[ReportedItem]
    bids: list[ReportedItem] | UnsetType = UNSET
