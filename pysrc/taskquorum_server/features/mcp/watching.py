"""Reads a task together with the open questions of its whole tree, waits for either to need the caller, and delivers answers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Raw, Struct, field

from taskquorum.common.protocol import SETTLED_STATUSES
from taskquorum.errors import ConflictError, InvalidError, MalformedError
from taskquorum_server.features.human_input.descendants import askers_below
from taskquorum_server.features.human_input.operations import QuestionOperations
from taskquorum_server.features.mcp import forms
from taskquorum_server.features.mcp.messages import FormResponse
from taskquorum_server.features.tasks.operations import TaskOperations
from taskquorum_server.http import reads
from taskquorum_server.http.bodies import check_text
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import json_null

QUESTIONS_MAX: Final = 8
"""Maximum number of questions in one response. Further ones follow when these have been answered."""
LOOK_FIRST_MS: Final = 250
LOOK_MS_MAX: Final = 2_000
"""A descendant's question does not change the task that is being watched, so a wait looks for one at growing intervals."""


class _Question(Struct):
    id: int
    asked_at: str
    prompt: str | None = None
    schema: Any = None


class Task(Struct):
    """The fields of a task that MCP responses use."""

    id: str
    task_type: str
    status: str
    tenant: str
    created_at: str
    name: str | None = None
    started_at: str | None = None
    completed_at: str | None = None
    progress: float = 0
    progress_message: str | None = None
    result: Raw = field(default_factory=json_null)
    error: dict[str, Any] | None = None
    join: dict[str, Any] | None = None
    warnings: list[dict[str, Any]] = []
    questions: list[_Question] = []
    steps: dict[str, Any] | None = None

    @property
    def may_have_children(self) -> bool:
        return self.join is not None or self.steps is not None


class Question(NamedTuple):
    """An open question for a person."""

    task_id: str
    id: int
    prompt: str
    schema: Any
    asked_at: str

    @property
    def key(self) -> str:
        """A name that no other question ever has, so that an answer cannot reach the wrong one."""
        return f"{self.task_id}/{self.id}"


class Seen(NamedTuple):
    """A task, and the open questions of the task and its descendants."""

    task: Task
    questions: list[Question]


_decode_task: Final = msgspec.json.Decoder(Task).decode
decode_tasks: Final = msgspec.json.Decoder(list[Task]).decode


class Watcher:
    """Follows tasks on behalf of one request."""

    def __init__(self, call: Call, tasks: TaskOperations, questions: QuestionOperations) -> None:
        self._call = call
        self._tasks = tasks
        self._questions = questions

    async def look(self, task_id: str, *, local: bool = False) -> Seen:
        """Reads a task. Raises ProblemError if it does not exist or the caller may not read it."""
        task = _decode_task((await self._tasks.get(self._call, task_id, local=local)).text)
        if task.status in SETTLED_STATUSES:
            return Seen(task, [])
        questions = _questions_of(task)
        if task.may_have_children:
            questions += await reads.result(self._call, lambda: self._questions_below(task))
        return Seen(task, questions[:QUESTIONS_MAX])

    async def wait(self, seen: Seen, deadline: float) -> Seen:
        """Waits until the task has settled or has a question, or until `deadline` on the event loop's clock."""
        look_ms = LOOK_FIRST_MS
        while seen.task.status not in SETTLED_STATUSES and not seen.questions:
            left_ms = int((deadline - self._call.loop.time()) * 1000)
            if left_ms <= 0 or self._call.lifetime.is_stopping:
                break
            await self._tasks.wait(self._call, seen.task.id, min(look_ms, left_ms), or_question=True, local=True)
            seen = await self.look(seen.task.id, local=True)
            look_ms = min(2 * look_ms, LOOK_MS_MAX)
        return seen

    async def deliver(self, seen: Seen, responses: Mapping[str, FormResponse]) -> dict[str, str]:
        """Answers the open questions whose forms were accepted. Returns the reason for each answer that is not valid, by key.

        A declined form is not an answer, so its question stays open.
        """
        mistakes = {}
        for question in seen.questions:
            response = responses.get(question.key)
            if response is None or response.action != "accept":
                continue
            try:
                value = forms.answer(question.schema, response.content or {})
                check_text(value)
                await self._questions.answer(self._call, question.task_id, value, question=question.id)
            except (InvalidError, MalformedError) as problem:
                mistakes[question.key] = problem.detail
            except ConflictError:
                continue  # The question was answered elsewhere or withdrawn in the meantime.
        return mistakes

    def _questions_below(self, root: Task) -> list[Question]:
        """Searches a task's descendants. A caller that may read a task may also read those."""
        found = askers_below(self._call.state, root.tenant, root.id, QUESTIONS_MAX)
        return [question for task in decode_tasks(msgspec.json.encode(found)) for question in _questions_of(task)]


def _questions_of(task: Task) -> list[Question]:
    """Returns a task's open questions for a person. A wait for a signal has no prompt."""
    return [Question(task.id, one.id, one.prompt, one.schema, one.asked_at) for one in task.questions if one.prompt]
