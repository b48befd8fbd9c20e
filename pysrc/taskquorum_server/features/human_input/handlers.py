"""People in the loop, and the submitter's side of negotiations."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import UNSET, Raw

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import InvalidError, NotFoundError, ProblemError, StaleEpochError
from taskquorum_server._native import ANSWER_BYTES_MAX
from taskquorum_server.features.human_input.schema import OfferBody, SuspendBody
from taskquorum_server.features.tasks.handlers import change
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import json_schema
from taskquorum_server.http.bodies import check_text, decode, strip_bom
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.node.units import wall_us

_suspend: Final = msgspec.json.Decoder(SuspendBody)
_offer: Final = msgspec.json.Decoder(OfferBody)
_any: Final = msgspec.json.Decoder(Raw)


def _bounded(text: bytes, field: str | None) -> bytes:
    if len(text) > ANSWER_BYTES_MAX:
        raise ProblemError(f"at most {ANSWER_BYTES_MAX} bytes", status=413, code="payload_too_large", field=field)
    return text


def _value(call: Call) -> Raw:
    """The body as it was sent, whatever JSON it holds. Raises ProblemError for malformed JSON."""
    body = strip_bom(call.request.body)
    check_text(_bounded(body, None))
    return decode(_any, body)


def suspend(call: Call) -> None:
    """The attempt ends with a question; its task waits for the answer and holds nothing."""
    task_id, body = call.task_id(), call.decode(_suspend)
    if not body.prompt and not body.signal:
        raise InvalidError("a question needs a prompt, or a signal to wait for", code="missing_field", field="/prompt")
    question = cmd.Suspend(
        task_id, body.epoch, body.agent_id, body.name or body.signal, body.prompt, signal=body.signal, cost=body.cost
    )
    if body.schema is not UNSET:
        if body.signal:
            raise InvalidError("signals are not checked: a schema belongs to a question for people", field="/schema")
        json_schema.decoder(_bounded(bytes(body.schema), "/schema"), "/schema")
        question.schema = body.schema
    if body.otherwise is not UNSET:
        if body.deadline is UNSET:
            raise InvalidError("otherwise applies when the deadline has passed: deadline is missing", field="/otherwise")
        if body.schema is not UNSET:
            json_schema.check(bytes(body.schema), bytes(body.otherwise), "/otherwise")
        _bounded(bytes(body.otherwise), "/otherwise")
        question.otherwise = body.otherwise
    if body.deadline is not UNSET:
        question.deadline_wall_us = wall_us(body.deadline)
    if body.checkpoint is not UNSET:
        question.checkpoint = body.checkpoint
    change(call, task_id, question)


def give_input(call: Call) -> None:
    """Answers the task's question: the value is checked against the question's schema, and is valid for that question only."""
    task_id, value = call.task_id(), _value(call)

    def on_readable() -> None:
        _, text = call.services.state.task_question(uuid_bytes(task_id))
        if text is None:
            raise NotFoundError("there is no such task", field="id")
        task = msgspec.json.decode(text, type=_WaitingTask)
        if call.query.get("epoch", task.epoch) != task.epoch:
            raise StaleEpochError("the task has a newer epoch: read its question again", field="epoch")
        if task.waits_for is not UNSET and bytes(task.waits_for.schema) != b"null":
            json_schema.check(bytes(task.waits_for.schema), bytes(value))
        change(call, task_id, cmd.GiveInput(task_id, task.epoch, value))

    call.services.node.await_read_index(on_readable, call.fail)


class _Question(msgspec.Struct):
    schema: Raw = Raw(b"null")


class _WaitingTask(msgspec.Struct):
    epoch: int
    waits_for: _Question | msgspec.UnsetType = UNSET


def signal(call: Call) -> None:
    """Answers every task that waits for the signal, or will within a day."""
    name, value = call.name("name"), _value(call)

    def applied(outcome: Outcome) -> None:
        call.object({"name": name, "revision": outcome.revision}, outcome.revision)

    call.propose(cmd.SendSignal(call.query.get("tenant", DEFAULT_TENANT), name, value), applied)


def negotiation(call: Call) -> None:
    """Calls, bids and award of the task's newest negotiation."""
    task_id = call.task_id()

    def show() -> None:
        revision, text = call.services.state.negotiation(uuid_bytes(task_id))
        if text is None:
            raise NotFoundError("this task was not negotiated", field="id", revision=revision)
        call.json(text, revision)

    call.read(show)


def offer(call: Call) -> None:
    """Another deadline for a task that agents bid for: the next round begins."""
    task_id, body = call.task_id(), call.decode(_offer)
    change(call, task_id, cmd.OfferDeadline(task_id, wall_us(body.deadline)))
