"""Request bodies for asking a person a question and for offering a new deadline."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum_server.http.field_types import Costs, Epoch, Moment, Name, Text


class QuestionBody(Struct, forbid_unknown_fields=True, kw_only=True):
    """A question for a person, or a wait for a signal (docs/guides/approvals.md).

    A question has a `prompt` and optionally a `schema` for the answer. A wait has a `signal`. If there is no answer by the
    `deadline`, the task continues with the value of `otherwise`, or fails with `input_timeout` if that is not set.

    A step's question without a `schema` accepts only true or false, unless `otherwise` is a value of another type. The schema
    `{}` accepts any JSON value, and so does a question without a `schema` that is sent to `/suspend`.
    """

    name: Annotated[str, Meta(max_length=255)] = ""
    prompt: Text = ""
    schema: Raw | UnsetType = UNSET
    deadline: Moment | UnsetType = UNSET
    otherwise: Raw | UnsetType = UNSET
    signal: Annotated[str, Meta(max_length=255)] = ""


class SuspendBody(QuestionBody):
    """A question that ends the attempt, sent by an agent that does not record steps. The answer is stored under `name`."""

    agent_id: Name
    epoch: Epoch
    checkpoint: Raw | UnsetType = UNSET
    cost: Costs = {}


class OfferBody(Struct, forbid_unknown_fields=True):
    deadline: Moment
