"""Handlers for questions to people, for signals, and for the submitter's side of a negotiation."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import UNSET

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.rewind import REPLACEMENT_SIGNAL
from taskquorum.errors import InvalidError, NotFoundError
from taskquorum_server.features.human_input.operations import QuestionOperations
from taskquorum_server.features.human_input.questions import checked_question, checked_value
from taskquorum_server.features.human_input.schema import OfferBody, SuspendBody
from taskquorum_server.features.tasks import idempotency
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.features.tasks.transitions import change, show_state
from taskquorum_server.http.call import Call
from taskquorum_server.http.disk import Disk
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.node.units import wall_us

_suspend: Final = msgspec.json.Decoder(SuspendBody)
_offer: Final = msgspec.json.Decoder(OfferBody)


def suspend(call: Call) -> None:
    """Ends the attempt with a question. The task waits for the answer without occupying an agent."""
    task_id = call.task_id()
    body = call.decode(_suspend)
    question = msgspec.structs.asdict(checked_question(body, ""))
    checkpoint = None if body.checkpoint is UNSET else body.checkpoint
    change(call, task_id, cmd.Suspend(task_id, body.epoch, body.agent_id, **question, checkpoint=checkpoint, cost=body.cost))


async def give_input(call: Call, questions: QuestionOperations) -> None:
    """Answers one of a task's questions."""
    named = call.query.get("question")
    epoch = call.query.get("epoch")
    by = call.query.get("by", "").strip()
    shown = await questions.answer(call, call.task_id(), call.request.body, question=named, epoch=epoch, by=by)
    call.object(shown, shown["revision"])


def signal_task(call: Call, disk: Disk) -> None:
    """Queues a signal for one task. One of the task's waits for that signal receives it."""
    task_id = call.task_id()
    name = call.name("name")
    value = checked_value(call.request.body)
    key = idempotency.idempotency_key(call)
    if name == REPLACEMENT_SIGNAL:
        # The agent records this signal as a step's result, which only a retry or a fork may replace.
        raise InvalidError(f"the signal name {name!r} is reserved for retries and forks. Choose another name", field="name")
    disk.check()
    command = cmd.SignalTask(task_id, name, value, idempotency_key=key)
    hashed = idempotency.Hashed(command, msgspec.json.encode(["signal", task_id, name, value]))
    idempotency.propose(call, hashed, lambda outcome: show_state(call, task_id, outcome))


def signal(call: Call) -> None:
    """Delivers a signal to every task that is waiting for it, or starts waiting for it within a day."""
    name = call.name("name")
    value = checked_value(call.request.body)

    def applied(outcome: Outcome) -> None:
        call.object({"name": name, "revision": outcome.revision}, outcome.revision)

    call.propose(cmd.SendSignal(call.query.get("tenant", DEFAULT_TENANT), name, value), applied)


def negotiation(call: Call) -> None:
    """Returns the calls for bids, the bids and the award of the task's most recent negotiation."""
    task_id = call.task_id()

    def show() -> None:
        revision, text = call.state.negotiation(uuid_bytes(task_id))
        if text is None:
            raise NotFoundError(
                "no negotiation was found for this task. Check the id, and that the task was submitted with 'negotiate'",
                field="id",
                revision=revision,
            )
        call.json(text, revision)

    call.read(show)


def offer(call: Call) -> None:
    """Proposes a different deadline to the agents that are bidding on a task, which starts a new round of bids."""
    task_id = call.task_id()
    body = call.decode(_offer)
    change(call, task_id, cmd.OfferDeadline(task_id, wall_us(body.deadline)))
