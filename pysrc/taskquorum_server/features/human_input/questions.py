"""Validates questions and answers, and reads a task's open questions from the state."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET, Raw

from taskquorum.common.yes_or_no import YES_OR_NO, not_yes_or_no, suits_yes_or_no
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._native import ANSWER_BYTES_MAX, StateReader
from taskquorum_server.features.human_input.answers import Question
from taskquorum_server.features.human_input.schema import QuestionBody
from taskquorum_server.http import json_schema
from taskquorum_server.http.bodies import check_text, decode, strip_bom
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.units import wall_us

_any: Final = msgspec.json.Decoder(Raw)


class OpenQuestions(NamedTuple):
    """A task's open questions for a person, oldest first, with the epoch and status at which they were read."""

    epoch: int
    status: str
    questions: list[Question]


class _Task(msgspec.Struct):
    epoch: int
    status: str
    questions: list[Question] = []


class _FirstQuestion(msgspec.Struct):
    status: str
    waits_for: Raw = Raw()


def open_questions(state: StateReader, task_id: bytes) -> OpenQuestions | None:
    """Reads a task's open questions for a person. Returns None if the task is unknown."""
    _, text = state.task(task_id, False, False)
    if text is None:
        return None
    task = msgspec.json.decode(text, type=_Task)
    return OpenQuestions(task.epoch, task.status, [question for question in task.questions if not question.signal])


def has_open_question(state: StateReader, task_id: bytes) -> bool:
    """Returns whether a task has an open question for a person. It reads the whole task only if the task waits for input."""
    _, text = state.task_question(task_id, None)
    if text is None:
        return False
    first = msgspec.json.decode(text, type=_FirstQuestion)
    if first.status != "input_required" and not len(first.waits_for):
        return False
    found = open_questions(state, task_id)
    return found is not None and bool(found.questions)


def checked_question(body: QuestionBody, at: str) -> cmd.Ask:
    """Validates a question and converts it to its command form. The field of any ProblemError is prefixed with `at`."""
    if not body.prompt and not body.signal:
        raise InvalidError(
            "a question must have a prompt, or a signal to wait for. Set one of the two",
            code="missing_field",
            field=f"{at}/prompt",
        )
    question = cmd.Ask(name=body.name or body.signal, prompt=body.prompt, signal=body.signal)
    if body.schema is not UNSET:
        if body.signal:
            raise InvalidError(
                "a wait for a signal cannot have a schema, because signals are not validated. Remove the schema or the signal",
                field=f"{at}/schema",
            )
        schema = _bounded(bytes(body.schema), f"{at}/schema")
        json_schema.check_size(schema, f"{at}/schema")
        json_schema.decoder(schema, f"{at}/schema")
        question.schema = body.schema
    if body.otherwise is not UNSET:
        if body.deadline is UNSET:
            raise InvalidError(
                "'otherwise' is the answer used after the deadline, but there is no deadline. Add 'deadline' or remove "
                "'otherwise'",
                field=f"{at}/otherwise",
            )
        # `otherwise` is the answer to use when the deadline passes. Null stands for "no answer", so it need not match the schema.
        if body.schema is not UNSET and bytes(body.otherwise) != b"null":
            json_schema.check(bytes(body.schema), bytes(body.otherwise), f"{at}/otherwise")
        _bounded(bytes(body.otherwise), f"{at}/otherwise")
        question.otherwise = body.otherwise
    if body.deadline is not UNSET:
        question.deadline_wall_us = wall_us(body.deadline)
    return question


def add_default_schema(question: cmd.Ask) -> None:
    """Gives the yes-or-no schema to a question that has no schema.

    A wait for a signal is left unchanged. So is a question whose `otherwise` is neither a boolean nor null.
    """
    otherwise = None if question.otherwise is None else msgspec.json.decode(question.otherwise)
    if question.schema is None and not question.signal and suits_yes_or_no(otherwise):
        question.schema = Raw(msgspec.json.encode(YES_OR_NO))


def check_answer(schema: Raw, answer: Raw) -> None:
    """Raises ProblemError if the answer does not match its question's schema, which is `null` if any answer is allowed."""
    parsed = msgspec.json.decode(schema)
    if parsed == YES_OR_NO and bytes(answer) not in (b"true", b"false"):
        raise not_yes_or_no(bytes(answer).decode())
    if parsed is not None:
        json_schema.check(bytes(schema), bytes(answer))


def checked_value(body: bytes) -> Raw:
    """Returns an answer or a signal, which may be any JSON value, unchanged. Raises ProblemError for malformed JSON."""
    body = strip_bom(body)
    check_text(_bounded(body, None))
    return decode(_any, body)


def _bounded(text: bytes, field: str | None) -> bytes:
    if len(text) > ANSWER_BYTES_MAX:
        raise ProblemError(
            f"the value must have at most {ANSWER_BYTES_MAX} bytes, got {len(text)}",
            status=413,
            code="payload_too_large",
            field=field,
        )
    return text
