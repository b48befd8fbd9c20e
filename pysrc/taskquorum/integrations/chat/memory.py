"""Derives the model's history from a session's items, and decides what the model remembers of a new turn. It does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, Literal, NamedTuple, Protocol, TypedDict

from taskquorum.common.json_values import encode
from taskquorum.integrations.chat.attachments import File, readable
from taskquorum.integrations.chat.files import content_of_url
from taskquorum.integrations.chat.pieces import Piece
from taskquorum.integrations.chat.records import Json, is_message, is_record, is_refused_reply, was_refused

NewPart = tuple[list[Any], bool]
"""The result of `new_part`, as a framework's items."""
Style = Literal["plain", "text"]
"""How responses are rebuilt: from their texts and calls, or from their texts with a note for each call."""

FORGOTTEN: Final = {"format": "none"}
"""The memory of a turn that was refused before it had made a call."""
_NO_FILE: Final = "(An attached file is not available.)"
_REFUSED: Final = "(The provider has refused this text, so it is left out.)"
DECLINED: Final = "The call was not approved, so it did not happen."
MAY_HAVE_HAPPENED: Final = "The call was interrupted or has failed, but it may have happened. Check before you repeat it."
REASONING: Final = "data-reasoning"
"""The type of a remembered part that has a response's reasoning as the provider sent it. The page never gets that part."""
REPLY_ENDS: Final = "(The reply ends here.)"


class Reduction(TypedDict, total=False):
    """What was left out of a history so that the provider accepts it."""

    style: Style
    turns: int
    """The number of earlier turns that remain."""


class RefusedError(Exception):
    """The provider's content filter has ended a response."""

    def __str__(self) -> str:
        return "the provider's content filter has refused the request"


class Call(NamedTuple):
    id: str
    tool: str
    input: Json
    result: str


class Format(Protocol):
    """A framework's format of messages and errors. Its items are JSON values that may contain bytes."""

    name: str

    def is_item(self, item: Any) -> bool: ...
    def is_prompt(self, item: Any) -> bool: ...
    def of_prompt(self, content: list[str | File]) -> list[Any]: ...
    def of_response(self, texts: list[str], calls: list[Call]) -> list[Any]: ...
    def pieces_of(self, item: Any) -> list[Piece]: ...

    def with_reasoning(self, items: list[Any], reasoning: Any) -> list[Any]:
        """Adds the value that the adapter has passed to `Draft.keep_reasoning` to the result of `of_response`."""
        return items

    def without_signed_thinking(self, item: Any) -> Any:
        """Returns the item without Anthropic's thinking blocks, or None if it has nothing else."""
        return item

    def is_refusal(self, error: BaseException) -> bool:
        """Returns whether the error is the framework's own for a request that the provider has refused."""
        return False


class Remembered(NamedTuple):
    """A part of the history: a `UIMessage` that has yet to be converted, or one of the framework's items."""

    value: Any
    is_message: bool
    turn: int
    """A number that the parts of one turn share."""
    is_summary: bool = False
    style: Style | None = None


def as_messages(messages: list[Json]) -> Json:
    """Returns a memory that every adapter can read."""
    return {"format": "ui", "items": messages}


def begins_turn(item: Any, form: Format) -> bool:
    if is_record(item) or form.is_prompt(item):
        return True
    message = _as_message(item)
    return message is not None and message["role"] == "user"


def remembered_of(items: Sequence[Any], form: Format) -> list[Remembered]:
    history: list[Remembered] = []
    turn = 0
    latest_style = None
    for item in items:
        turn += begins_turn(item, form)
        if is_record(item):
            reduction: Reduction = item.get("reduced") or Reduction()
            latest_style = reduction.get("style", latest_style)
            _reduce(history, reduction)
            _add_record(history, item, turn, form)
        elif form.is_item(item):
            history.append(Remembered(item, is_message=False, turn=turn))
        elif (message := _as_message(item)) is not None:
            history.append(Remembered(message, is_message=True, turn=turn))
    # Whatever has made the provider's own fields invalid, such as a system prompt with the time, would do so in every turn.
    if latest_style == "plain":
        return [entry._replace(style=entry.style or "plain") for entry in history]
    return history


def newest_turns[T](turns: Sequence[T], count: int, *, has_summary: bool) -> list[T]:
    """Returns this many of the newest turns. If the first turn has a summary, it is left out last."""
    summary = list(turns[:1]) if has_summary and count > 0 else []
    others = turns[len(summary) :]
    return [*summary, *others[max(0, len(others) + len(summary) - count) :]]


def _reduce(history: list[Remembered], reduction: Reduction) -> None:
    """Applies the reduction with which a later turn has succeeded."""
    if "turns" in reduction and history:
        turns = list(dict.fromkeys(entry.turn for entry in history))
        kept = set(newest_turns(turns, reduction["turns"], has_summary=history[0].is_summary))
        history[:] = [entry for entry in history if entry.turn in kept]
    if reduction.get("style") == "text":
        history[:] = [entry._replace(style="text") for entry in history]


def _add_record(history: list[Remembered], record: Json, turn: int, form: Format) -> None:
    memory = record.get("memory") or {}
    if memory == FORGOTTEN:
        # An unanswered prompt before the refused one may have caused the refusal.
        del history[len(history) - len(_unanswered_prompts(history)) :]
        if was_refused(record):
            history[:] = map(_without_files, history)
            _blank_refused_turns(history)
    elif memory.get("format") == form.name:
        is_summary = bool(memory.get("restarts"))
        if is_summary:
            history.clear()
        history += [Remembered(item, is_message=False, turn=turn, is_summary=is_summary) for item in memory.get("items", ())]
    else:
        messages = memory.get("items", ()) if memory.get("format") == "ui" else record["messages"]
        history += [Remembered(message, is_message=True, turn=turn) for message in messages if message["parts"]]


def _without_files(entry: Remembered) -> Remembered:
    """Drops the files of a message that this framework has not stored, such as an imported one. It may be unable to send them."""
    if not entry.is_message:
        return entry
    parts = [{"type": "text", "text": _NO_FILE} if part["type"] == "file" else part for part in entry.value["parts"]]
    return entry._replace(value=entry.value | {"parts": parts})


def _blank_refused_turns(history: list[Remembered]) -> None:
    """Keeps only the calls of the turns that were refused in mid-reply, because their texts can cause further refusals."""
    refused = {entry.turn for entry in history if entry.is_message and is_refused_reply(entry.value)}
    for position, entry in enumerate(history):
        if entry.is_message and entry.turn in refused:
            calls = [part | {"output": _REFUSED} for part in entry.value["parts"] if "toolCallId" in part]
            history[position] = entry._replace(value=entry.value | {"parts": [*calls, {"type": "text", "text": _REFUSED}]})


def _unanswered_prompts(history: Sequence[Remembered]) -> list[Json]:
    prompts = []
    for entry in reversed(history):
        if not entry.is_message or entry.value["role"] != "user":
            break
        prompts.append(entry.value)
    return prompts


def _as_message(item: Any) -> Json | None:
    """Converts an item that a program has stored before it used `chat_turn`."""
    if is_message(item):
        return dict(item)
    if isinstance(item, dict) and "role" in item and isinstance(item.get("content"), str):
        return {"role": item["role"], "parts": [{"type": "text", "text": item["content"]}]}
    return None


def converted(message: Json, form: Format) -> list[Any]:
    """Converts a `UIMessage`, whose files have been loaded, to the framework's items."""
    # Some providers refuse a text that has only white space.
    parts = [part for part in message["parts"] if part["type"] != "text" or str(part.get("text") or "").strip()]
    if message["role"] == "user":
        content = [_content_of(part) for part in parts if part["type"] in ("text", "file")]
        return form.of_prompt(content) if content else []
    if message["role"] != "assistant":
        return []
    responses: list[list[Json]] = [[]]
    for part in parts:
        follows_call = bool(responses[-1]) and "toolCallId" in responses[-1][-1]
        if follows_call and "toolCallId" not in part:
            responses.append([])
        responses[-1].append(part)
    return [item for response in responses for item in _items_of_response(response, form)]


def _items_of_response(parts: list[Json], form: Format) -> list[Any]:
    texts = [part["text"] for part in parts if part["type"] == "text"]
    calls = [call_of(part) for part in parts if "toolCallId" in part]
    items = form.of_response(texts, calls) if texts or calls else []
    reasoning = [part["data"] for part in parts if part["type"] == REASONING and part.get("id") == form.name]
    return form.with_reasoning(items, reasoning[-1]) if calls and reasoning else items


def up_to_last_call(parts: list[Json]) -> list[Json]:
    """Returns what the model remembers of a refused reply. Providers keep refusing a history that has the refused text."""
    ends = [position + 1 for position, part in enumerate(parts) if "toolCallId" in part]
    return parts[: max(ends, default=0)]


def closed(parts: list[Json]) -> list[Json]:
    """Ends a reply with a text, because Mistral refuses a prompt that directly follows a tool's result."""
    said = [part for part in parts if "toolCallId" in part or (part["type"] == "text" and part["text"].strip())]
    ends_with_call = bool(said) and "toolCallId" in said[-1]
    return [*parts, {"type": "text", "text": REPLY_ENDS}] if ends_with_call else parts


def _content_of(part: Json) -> str | File:
    if part["type"] == "text":
        return str(part["text"])
    data = part["data"] if isinstance(part.get("data"), bytes) else content_of_url(part.get("url"))
    if data is None:
        return _NO_FILE
    return readable(File(data, part.get("mediaType") or "application/octet-stream"), is_from_submit_chat="data" in part)


def call_of(part: Json) -> Call:
    tool = part.get("toolName") or part["type"].removeprefix("tool-")
    arguments = part.get("input")
    return Call(part["toolCallId"], tool, arguments if isinstance(arguments, dict) else {}, _result_of(part))


def _result_of(part: Json) -> str:
    if part.get("state") == "output-denied":
        return DECLINED
    if part.get("state") != "output-available":
        return part.get("errorText") or MAY_HAVE_HAPPENED
    return text_of_output(part.get("output"))


def text_of_output(output: Any) -> str:
    if output is None:
        return "The call has completed."
    return output if isinstance(output, str) else encode(output, "a tool's output").decode()


def new_part_of_same(given: list[Any], final: list[Any]) -> NewPart:
    """Works like `new_part` for messages that are plain dictionaries. Only the same object counts as given."""
    identities = set(map(id, given))
    return new_part(len(given), list(final), lambda message: id(message) in identities)


def new_part[T](given_count: int, final: list[T], is_given: Callable[[T], bool]) -> tuple[list[T], bool]:
    """Returns the messages to remember, and whether they replace all earlier ones because a processor has rewritten those."""
    kept_count = sum(map(is_given, final))
    has_lost_all = given_count > 0 and kept_count == 0
    if has_lost_all or not all(map(is_given, final[:kept_count])):
        return final, True
    return final[kept_count:], False
