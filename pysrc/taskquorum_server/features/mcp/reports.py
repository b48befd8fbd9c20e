"""Describes a task for a model: its status, its result in parts that fit into a conversation, and what to do next."""

from __future__ import annotations

import codecs
from typing import Any, Final

import msgspec
from msgspec import Raw

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import END_STATUSES
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._native import BLOB_REFERENCE
from taskquorum_server.features.blobs.operations import BlobOperations
from taskquorum_server.features.mcp.watching import Question, Seen, Task
from taskquorum_server.http import blob_references
from taskquorum_server.http.call import Call

RESULT_BYTES_MAX: Final = 32 << 10
"""A longer result is returned in parts of this size. Clients refuse or cut tool results of about 25,000 tokens."""
LOG_BYTES_MAX: Final = 8 << 10
_REFERENCE: Final = BLOB_REFERENCE.encode()
_REFERENCE_NAME: Final = BLOB_REFERENCE.split('"')[1]
_DOING: Final = {
    "blocked": "waits for the tasks that it depends on",
    "delayed": "waits for its start time or its next attempt",
    "waiting": "waits for its child tasks or a timer",
    "ready": "waits for an agent. If that lasts, explain_task gives the reason",
    "input_required": "waits for a signal",
    "parked": "is parked, because agents were repeatedly lost while running it. The user can resume it with `taskquorum retry`",
    "completed": "has completed",
    "failed": "has failed",
    "skipped": "was skipped",
    "cancelled": "was cancelled",
}
_CONTINUATION_BYTES: Final = bytes(range(0x80, 0xC0))


def tool_result(report: dict[str, Any], *, is_error: bool = False) -> dict[str, Any]:
    """Returns the result of a tool call, which has the same JSON as text and as structured content."""
    text = blob_references.shown(msgspec.json.encode(report), {}).decode()
    return {"content": [{"type": "text", "text": text}], "structuredContent": report, "isError": is_error}


def refusal(problem: ProblemError) -> dict[str, Any]:
    """Returns the result of a tool call that was refused for a reason that the model can correct or pass on."""
    error = {"code": problem.code, "message": problem.detail}
    if problem.field:
        error["field"] = problem.field.replace("task_data", "data").replace("Idempotency-Key", "/key")
    return tool_result({"error": error}, is_error=True)


def summary(task: Task) -> dict[str, Any]:
    """Returns the fields that identify a task and its status."""
    shown: dict[str, Any] = {"id": task.id, "task_type": task.task_type, "status": task.status}
    return shown | ({"name": task.name} if task.name else {}) | ({"error": task.error} if task.error else {})


def status_message(seen: Seen) -> str:
    """Says in a sentence or two what a task is doing."""
    task = seen.task
    if seen.questions:
        return f"The task waits for a person: {seen.questions[0].prompt} They can answer with: {_command(seen.questions[0])}"
    progress = f" ({task.progress_message})" if task.progress_message and task.status == "running" else ""
    return f"The task {_DOING.get(task.status, f'is {task.status}')}{progress}."


class Reporter:
    """Describes tasks that the caller of one request has been allowed to read."""

    def __init__(self, call: Call, blobs: BlobOperations) -> None:
        self._call = call
        self._blobs = blobs

    async def outcome(self, seen: Seen, **more: Any) -> dict[str, Any]:
        """Returns the result of the tool call that started the task. It is an error if the task ended without completing."""
        is_error = seen.task.status in END_STATUSES and seen.task.status != "completed"
        return tool_result(await self.report(seen) | more, is_error=is_error)

    async def report(self, seen: Seen, offset: int = 0) -> dict[str, Any]:
        """Describes a task. `offset` is the byte at which a long result continues."""
        task = seen.task
        shown = summary(seen.task)
        if task.warnings:
            shown["warnings"] = task.warnings
        if task.status == "completed":
            return shown | await self._result(task, offset)
        if task.status in END_STATUSES:
            return shown
        if task.progress:
            shown["progress"] = task.progress
        if task.join is not None:
            shown["children"] = {name: task.join[name] for name in ("children", "completed", "ended")}
        if seen.questions:
            shown["questions"] = [_question(question) for question in seen.questions]
            advice = (
                "The task waits for a person's decision. Do not answer it yourself or run the command. Show the user each "
                "question and its answer_with command, in which ANSWER is a JSON value. Call get_task after they have answered."
            )
        elif task.status == "parked":
            advice = status_message(seen)
        else:
            advice = f"{status_message(seen)} Do not start it again. Call get_task with this id to get its result."
        return shown | {"message": advice}

    def log(self, task: Task) -> str:
        """Returns the last whole lines of the newest attempt's log, as one JSON object per line."""
        lines = self._call.state.task_logs(uuid_bytes(task.id), 0)[1] or b""
        tail = lines[-LOG_BYTES_MAX:]
        return (tail if tail == lines else tail.partition(b"\n")[2] or tail).decode(errors="ignore")

    async def _result(self, task: Task, offset: int) -> dict[str, Any]:
        stored = bytes(task.result)
        if (sha256 := _offloaded(stored)) is not None:
            try:
                part, size = await self._blobs.read(self._call, sha256, offset, offset + RESULT_BYTES_MAX, tenant=task.tenant)
            except ProblemError as problem:
                # The task has run, so this call must not fail in a way that makes the model start it again.
                reason = f"The result is stored in a blob that cannot be read: {problem.detail.rstrip('.')}."
                return {"message": f"{reason} Call get_task to try again."}
            return _part(part, offset, size)
        if offset or len(stored) > RESULT_BYTES_MAX:
            text = blob_references.shown(stored, {})
            return _part(text[offset : offset + RESULT_BYTES_MAX], offset, len(text))
        files = "Each $blob is the hash of a file. Save one with: taskquorum blob download HASH FILE"
        return {"result": task.result} | ({"message": files} if _REFERENCE in stored else {})


def _offloaded(result: bytes) -> str | None:
    """Returns the hash of the blob that holds a result's JSON, or None if the result is stored in the task."""
    if _REFERENCE not in result or not result.lstrip().startswith(b"{"):
        return None
    members = msgspec.json.decode(result, type=dict[str, Raw])
    if _REFERENCE_NAME not in members or bytes(members.get("json", b"")) != b"true":
        return None
    return msgspec.json.decode(members[_REFERENCE_NAME], type=str)


def _part(part: bytes, offset: int, size: int) -> dict[str, Any]:
    """Describes the part of a long result that starts at `offset`. The part is cut to whole characters."""
    if offset > size:
        raise InvalidError(f"offset must be at most the result's size, {size} bytes, got {offset}", field="/offset")
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    text = decoder.decode(part.lstrip(_CONTINUATION_BYTES), final=offset + len(part) >= size)
    end = offset + len(part) - len(decoder.getstate()[0])
    shown = {"result_part": text, "result_bytes": size}
    if end >= size:
        return shown
    advice = "The result is long, so this is a part of its JSON. To read on, call get_task with next_offset as offset."
    return shown | {"next_offset": end, "message": advice}


def _question(question: Question) -> dict[str, Any]:
    return {"prompt": question.prompt, "schema": question.schema, "answer_with": _command(question)}


def _command(question: Question) -> str:
    return f"echo ANSWER | taskquorum input {question.task_id} - --question {question.id}"
