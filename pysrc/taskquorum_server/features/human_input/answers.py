"""Response schemas for questions and negotiations, used for OpenAPI."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType


class Question(Struct):
    """A question for a person, or a wait for a signal. `otherwise` is used as the answer if nobody answers by the deadline."""

    name: str
    prompt: str | None
    signal: str | None
    schema: Any
    asked_at: datetime
    deadline: datetime | None
    otherwise: Any = UNSET
    change: str | UnsetType = UNSET
    """A sentence that says what has changed since an earlier question of the task. Show it with the prompt."""
    id: int | UnsetType = UNSET
    """The question's id, which is unique within the task. It is absent only in `waits_for`, for a question asked through
    `/suspend`.
    """


class Answer(Struct, rename={"source": "from"}):
    name: str
    source: Literal["input", "signal", "otherwise"]
    value: Any


class SignalSent(Struct):
    name: str
    revision: int


class Call(Struct):
    """A call for bids on a task that the agent could run. `task_data` is null if it is larger than 64 KiB."""

    task_id: str
    round: int
    about: Literal["deadline", "capability", "writes"]
    subject: str | None
    task_type: str
    task_data: Any
    task_bytes: int
    size_hint: int
    requirements: dict[str, Any]
    deadline: datetime | None


class BidShown(Struct):
    """An agent's bid. `trust` is the weight given to the bid, and `forfeited` is the reason why the bid lost an award that it had
    won.
    """

    agent_id: str
    round: int
    cost: float | UnsetType = UNSET
    start_ms: int | UnsetType = UNSET
    p90_ms: int | UnsetType = UNSET
    trust: float | UnsetType = UNSET
    forfeited: str | UnsetType | None = UNSET
    refuse: str | UnsetType = UNSET


class Negotiation(Struct):
    """A task's negotiation. Bids in the current round are sealed, so only their number is shown."""

    task_id: str
    state: Literal["bidding", "offer_wanted", "awarded", "ended"]
    about: Literal["deadline", "capability", "writes"]
    subject: str | None
    round: int
    deadline: datetime | None
    offers: list[datetime]
    called: list[str]
    sealed_bids: int
    bids: list[BidShown]
    awarded_to: str | None
    why: str | None
    otherwise: Literal["queue", "fail"]
    opened_at: datetime
    ended_at: datetime | None
    ran_ms: int
    revision: int
