"""Bodies of the calls by which a task asks a person, and a person offers another deadline."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum_server.http.field_types import Costs, Epoch, Moment, Name, Text


class SuspendBody(Struct, forbid_unknown_fields=True):
    """A question for a person (`prompt`, and `schema` for the answer: docs/people.md), or a `signal` to wait for. Answers are
    kept under `name`. Without one by the `deadline` the task fails (`input_timeout`), or goes on with `otherwise`."""

    agent_id: Name
    epoch: Epoch
    name: Annotated[str, Meta(max_length=255)] = ""
    prompt: Text = ""
    schema: Raw | UnsetType = UNSET
    deadline: Moment | UnsetType = UNSET
    otherwise: Raw | UnsetType = UNSET
    signal: Annotated[str, Meta(max_length=255)] = ""
    checkpoint: Raw | UnsetType = UNSET
    cost: Costs = {}


class OfferBody(Struct, forbid_unknown_fields=True):
    deadline: Moment
