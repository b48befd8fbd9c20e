"""Shapes of questions and negotiations, for OpenAPI."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType


class Question(Struct):
    """What a task in `input_required` waits for. `otherwise` counts when nobody has answered by the deadline."""

    name: str
    prompt: str | None
    signal: str | None
    schema: Any
    asked_at: datetime
    deadline: datetime | None
    otherwise: Any = UNSET


class Answer(Struct, rename={"source": "from"}):
    name: str
    source: Literal["input", "signal", "otherwise"]
    value: Any


class SignalSent(Struct):
    name: str
    revision: int


class Call(Struct):
    """A task that the agent could do and is asked to bid for. `task_data` is null when it is larger than 64 KiB."""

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
    """`trust` is what the bid was weighed with; `forfeited` why the award passed on from it."""

    agent_id: str
    round: int
    cost: int | UnsetType = UNSET
    start_ms: int | UnsetType = UNSET
    p90_ms: int | UnsetType = UNSET
    trust: float | UnsetType = UNSET
    forfeited: str | UnsetType | None = UNSET
    refuse: str | UnsetType = UNSET


class Negotiation(Struct):
    """Bids of a round that goes on are sealed: only their number is shown."""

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
