"""The operations on a task's questions that the HTTP API and MCP share (see `features/tasks/operations.py`)."""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec import UNSET, Raw, UnsetType

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.yes_or_no import question_id_needed
from taskquorum.errors import ConflictError, ProblemError, StaleEpochError
from taskquorum_server.auth.permissions import SUBMITS
from taskquorum_server.features.human_input.questions import OpenQuestions, check_answer, checked_value, open_questions
from taskquorum_server.features.tasks.operations import readable_task
from taskquorum_server.features.tasks.transitions import task_state
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http import problems, reads
from taskquorum_server.http.call import checked_task_id
from taskquorum_server.http.caller import Caller, until
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

ANSWER_ACTION: Final = "POST /tasks/{id}/input"
"""The action of an answer's audit record. `rust/runtime/src/query/people.rs` recognizes the record by it."""


class QuestionOperations:
    """Reads and answers the questions that tasks ask people."""

    async def open(self, caller: Caller, task_id: str, *, local: bool = False) -> OpenQuestions:
        """Returns a task's open questions for a person, oldest first. Waits for signals are left out."""
        raw = await readable_task(caller, task_id, local)
        found = await reads.result(caller, lambda: open_questions(caller.state, raw))
        if found is None:
            raise unknown_task()
        return found

    async def answer(
        self, caller: Caller, task_id: str, value: bytes, *, question: int | None = None, epoch: int | None = None, by: str = ""
    ) -> dict[str, Any]:
        """Answers one question with a JSON value, and returns the task's new status.

        The value is checked against that question's schema, and is never applied to another question. `question` is the
        question's id, which is needed once the task has asked a second question. `epoch` is the task's epoch when the question
        was read. `by` is the name of the person, which is recorded together with the caller's token. If the token comes from
        a sign-in, the person's verified name is recorded instead of `by`.
        """
        caller.require(SUBMITS)
        task_id = checked_task_id(task_id)
        answer = checked_value(value)
        await caller.catch_up()
        caller.check_task(task_id)
        task = _asking_task(caller, task_id, question)
        first_epoch = task.epoch if task.first_epoch is UNSET else task.first_epoch
        if epoch is not None and not first_epoch <= epoch <= task.epoch:
            detail = (
                f"the task is now in epoch {task.epoch}, so its question may have changed. Read the task again before you answer"
            )
            raise _with_winner(StaleEpochError(detail, field="epoch"), task)
        command = cmd.GiveInput(task_id, task.epoch, answer)
        if task.waits_for is not UNSET:
            if task.first_epoch is not UNSET:
                # While a task is suspended, each epoch shows one question, so the epoch identifies that question too.
                is_named_by_epoch = epoch is not None and task.status == "input_required"
                command.question = task.waits_for.id
                command.is_unnamed = question is None and not is_named_by_epoch
            if command.is_unnamed and task.questions_asked > 1:
                raise question_id_needed(task.questions_asked)
            check_answer(task.waits_for.schema, answer)
        elif question is not None:
            detail = (
                f"the task has no open question {question}; it may have been answered or withdrawn. Read the task again to "
                "see its questions"
            )
            raise _with_winner(ConflictError(detail, field="question", epoch=task.epoch, task_status=task.status), task)
        commands: list[cmd.Command] = [command]
        if task.waits_for is not UNSET and (by or caller.principal.id):
            # The audit record must directly follow the answer, because readers find it at the answer's revision plus one.
            tenant = caller.tenancy.tenant_of_task(task_id) or ""
            commands.append(caller.audit_record(tenant, ANSWER_ACTION, task_id, caller.principal.person or by, commands=1))
        outcome: Outcome = (await until(lambda then: caller.propose_all(commands, then, caller.fail)))[0]
        if outcome.refusal:
            raise _with_winner(problems.from_outcome(outcome), _asking_task(caller, task_id, command.question or question))
        return task_state(task_id, outcome)


def _asking_task(caller: Caller, task_id: str, question: int | None) -> _AskingTask:
    _, text = caller.state.task_question(uuid_bytes(task_id), question)
    if text is None:
        raise unknown_task()
    return msgspec.json.decode(text, type=_AskingTask)


def _with_winner(problem: ProblemError, task: _AskingTask) -> ProblemError:
    """Adds to a conflict who answered the question first, if that is known."""
    if problem.status == 409 and task.answered_by is not None:
        who = task.answered_by["name"] or f"the token {task.answered_by['token']}"
        problem.detail = (
            f"the question was already answered by {who}, so this answer was not used. Read the task to see its state"
        )
        problem.extra["answered_by"] = task.answered_by
    return problem


class _Question(msgspec.Struct):
    id: int = 0
    schema: Raw = Raw(b"null")


class _AskingTask(msgspec.Struct):
    epoch: int
    status: str = ""
    waits_for: _Question | UnsetType = UNSET
    questions_asked: int = 0
    answered_by: dict[str, str | None] | None = None
    first_epoch: int | UnsetType = UNSET
    """The task's epoch when the question was asked. An answer may name this epoch or any later one. Only questions that were
    recorded as steps have this field.
    """
