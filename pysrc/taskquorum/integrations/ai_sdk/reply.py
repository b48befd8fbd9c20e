"""Turns the events of one task into the chunks of one assistant message. It does no I/O.

The only chunk that removes parts is `reset-step`, which removes everything since the last `start-step`. This module therefore
sends `start-step` only when the message ends. To remove a part, it resets the whole message and sends the other parts again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any, Final

from taskquorum.client.follow import TaskEvent
from taskquorum.integrations.ai_sdk.parts import Chunk, Part, as_part, chunks_of, is_tool, key_of
from taskquorum.integrations.chat.records import FOR_PAGE

_FAILURES: Final = ("failed", "refused", "budget_exhausted")


@dataclass(slots=True)
class _Entry:
    step: str
    part: Part
    id: str
    pieces: list[str] = field(default_factory=list)
    """The streamed text, in pieces. They are not joined as they arrive, because that would take quadratic time."""


class Reply:
    def __init__(self, error_text: Callable[[TaskEvent], str]) -> None:
        self._error_text = error_text
        self._entries: list[_Entry] = []
        """Everything that the task has emitted and not discarded, including the earlier versions of updated parts."""
        self._open: dict[str, _Entry] = {}
        """For each step, the text part to which the step's next text is appended."""
        self._questions: dict[int, dict[str, Any]] = {}
        self._ids = count(1)
        self._has_gap = False
        self._message_id = ""

    def start(self, message_id: str) -> list[Chunk]:
        """Returns the chunks that begin the message. They include a reset, because a page that reconnects still has old parts."""
        self._message_id = message_id.lower()
        return [{"type": "start", "messageId": message_id, "messageMetadata": {"waiting": None}}, {"type": "reset-step"}]

    def take(self, event: TaskEvent) -> list[Chunk]:
        match event.type:
            case "text":
                return self._text(event.step, event.text)
            case "custom":
                kind = event["kind"]
                value = event["value"]
                if kind == "ui" and _is_reasoning_delta(value):
                    return self._text(event.step, value["text"], "reasoning")
                return self._add(event.step, as_part(value) if kind == "ui" else {"type": f"data-{kind}", "data": value})
            case "discard":
                earlier, self._entries = self._entries, [entry for entry in self._entries if entry.step != event.step]
                self._open.pop(event.step, None)
                return self._again(self._shown()) if len(self._entries) < len(earlier) else []
            case "gap":
                self._has_gap = True
            case "question" if event["name"].startswith(FOR_PAGE):
                self._questions[event["key"]] = {**event.data, "name": event["name"].removeprefix(FOR_PAGE)}
                self._open.clear()
                return self._again(self._shown())
            case "answered" if event["key"] in self._questions:
                del self._questions[event["key"]]
                return self._again(self._shown())
            case "waiting" | "running":
                return [{"type": "message-metadata", "messageMetadata": {"waiting": event.data.get("reason")}}]
            case "end":
                return self._end(event)
        return []

    def _entry(self, step: str, part: Part) -> _Entry:
        return _Entry(step, part, str(next(self._ids)))

    def _text(self, step: str, text: str, kind: str = "text") -> list[Chunk]:
        if (entry := self._open.get(step)) is not None and entry.part["type"] == kind:
            entry.pieces.append(text)
            return [{"type": f"{kind}-delta", "id": entry.id, "delta": text}]
        ended = self._close(["", step])
        entry = self._open[step] = self._entry(step, {"type": kind})
        entry.pieces.append(text)
        self._entries.append(entry)
        return ended + self._chunks(entry)

    def _add(self, step: str, part: Part) -> list[Chunk]:
        ended = self._close(list(self._open))
        self._entries.append(entry := self._entry(step, part))
        is_asked_about = any(question["name"] == part.get("toolCallId") for question in self._questions.values())
        return self._again(self._shown()) if is_asked_about else ended + self._chunks(entry)

    def _close(self, steps: Iterable[str]) -> list[Chunk]:
        entries = [self._open.pop(step) for step in steps if step in self._open]
        return [{"type": f"{entry.part['type']}-end", "id": entry.id} for entry in entries]

    def _chunks(self, entry: _Entry) -> list[Chunk]:
        part = {**entry.part, "text": "".join(entry.pieces)} if entry.pieces else entry.part
        is_ended = part["type"] in ("text", "reasoning") and self._open.get(entry.step) is not entry
        return chunks_of(part, entry.id) + ([{"type": f"{part['type']}-end", "id": entry.id}] if is_ended else [])

    def _shown(self) -> list[_Entry]:
        """Returns the newest version of each part, together with the open questions.

        A yes-or-no question that names a tool call is shown as that call's approval request. Any other question is its own part.
        """
        shown = {key_of(entry.part) or entry.id: entry for entry in self._entries}
        for question in self._questions.values():
            question_id = f"{question['task_id']}:{question['question']}"
            key = f"tool {question['name']}"
            is_yes_or_no = not isinstance(question["schema"], dict) or question["schema"].get("type") == "boolean"
            if key not in shown and key_of(carried := _carried_part(question["schema"])) == key:
                shown[key] = self._entry("", carried)
            if is_yes_or_no and key in shown and shown[key].part.get("state") != "approval-requested":
                approval = {"id": question_id, "requestReason": question["prompt"]}
                shown[key] = replace(shown[key], part={**shown[key].part, "state": "approval-requested", "approval": approval})
            else:
                data = {"prompt": question["prompt"], "schema": question["schema"]}
                shown[question_id] = self._entry("", {"type": "data-question", "id": question_id, "data": data})
        return list(shown.values())

    def _again(self, entries: Iterable[_Entry], with_steps: bool = False) -> list[Chunk]:
        chunks: list[Chunk] = [{"type": "reset-step"}]
        follows_tool = False
        for entry in entries:
            # Send `start-step` after tool calls. The AI SDK divides a message into its own kind of steps, and treats the message
            # as unfinished if the last one contains a tool call.
            if with_steps and follows_tool and not is_tool(entry.part):
                chunks.append({"type": "start-step"})
            chunks += self._chunks(entry)
            follows_tool = is_tool(entry.part)
        return chunks

    def _end(self, end: TaskEvent) -> list[Chunk]:
        result = end["result"]
        status = end["status"]
        self._open.clear()
        self._questions.clear()
        entries = self._shown()
        metadata: dict[str, Any] = {}
        if isinstance(result, dict) and isinstance(result.get("parts"), list):
            entries = [self._entry("", as_part(part)) for part in result["parts"]]
            if isinstance(result.get("metadata"), dict):
                metadata = result["metadata"]
        elif isinstance(result, str):
            others = [entry for entry in entries if entry.part["type"] != "text"]
            if self._has_gap or len(others) == len(entries):
                entries = [*others, self._entry("", {"type": "text", "text": result})]
        if metadata.get("ended") in _FAILURES and result.get("id") == self._message_id:
            error = {"code": metadata["ended"], "message": "the reply has ended early", "retryable": False}
            last = {"type": "error", "errorText": self._error_text(replace(end, data={**end.data, "error": error}))}
        elif status in ("completed", "cancelled"):
            last = {"type": "finish" if status == "completed" else "abort"}
        else:
            last = {"type": "error", "errorText": self._error_text(end)}
        update = {"type": "message-metadata", "messageMetadata": {**metadata, "waiting": None, "status": status}}
        return [*self._again(entries, with_steps=True), update, last]


def _is_reasoning_delta(value: Any) -> bool:
    return isinstance(value, dict) and value.get("type") == "reasoning-delta" and isinstance(value.get("text"), str)


def _carried_part(schema: Any) -> Part:
    """Returns the tool call that a chat turn puts into the schema of its approval, in case the streamed output is lost."""
    examples = schema.get("examples") if isinstance(schema, dict) else None
    return as_part(examples[0] if isinstance(examples, list) and examples else None)
