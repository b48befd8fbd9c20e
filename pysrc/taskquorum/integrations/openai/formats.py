"""Converts between a chat turn and the messages of OpenAI's two APIs."""

from __future__ import annotations

import json
from typing import Any, Final

from taskquorum.integrations.chat.attachments import PDF, PDF_NAME, File, user_content
from taskquorum.integrations.chat.draft import Draft, ToolCall
from taskquorum.integrations.chat.files import url_of_content
from taskquorum.integrations.chat.loop import ApiFormat
from taskquorum.integrations.chat.memory import Call, text_of_output
from taskquorum.integrations.chat.pieces import Kept, Piece, Requested, Result, parsed, texts_of
from taskquorum.integrations.chat.records import Json
from taskquorum.integrations.openai.chat import ChatCompletions

_LOCAL_CALLS: Final = ("function_call", "custom_tool_call")


class ChatFormat(ApiFormat):
    name = "openai-chat"
    response_field = "choices"

    def is_item(self, item: Any) -> bool:
        return isinstance(item, dict) and "role" in item and "parts" not in item

    def is_prompt(self, item: Any) -> bool:
        return self.is_item(item) and item["role"] == "user"

    def of_prompt(self, content: list[str | File]) -> list[Any]:
        return [{"role": "user", "content": user_content(content, "text", self._of_file)}]

    def _of_file(self, file: File) -> Json:
        if file.media_type == PDF:
            return {"type": "file", "file": {"filename": PDF_NAME, "file_data": url_of_content(*file)}}
        return {"type": "image_url", "image_url": {"url": url_of_content(*file)}}

    def of_response(self, texts: list[str], calls: list[Call]) -> list[Any]:
        message: Json = {"role": "assistant", "content": "\n\n".join(texts) or None}
        if calls:
            message["tool_calls"] = [{"id": call.id, "type": "function", "function": _function_of(call)} for call in calls]
        return [message, *self.of_results(calls)]

    def of_results(self, calls: list[Call]) -> list[Any]:
        return [{"role": "tool", "tool_call_id": call.id, "content": call.result} for call in calls]

    def pieces_of(self, item: Any) -> list[Piece]:
        if item["role"] == "tool":
            return [Result(item.get("tool_call_id"), item.get("content"))]
        if item["role"] != "assistant":
            return [Kept(item)]
        calls = [call for call in item.get("tool_calls") or () if "function" in call]
        requested = [Requested(call["id"], call["function"]["name"], call["function"].get("arguments")) for call in calls]
        return [*texts_of(item.get("content")), *requested]

    def with_reasoning(self, items: list[Any], reasoning: Any) -> list[Any]:
        return [items[0] | {"reasoning_content": reasoning}, *items[1:]]

    def stop_reason(self, response: Json) -> str | None:
        choice: Json = response["choices"][0]
        return choice.get("finish_reason")

    def read(self, response: Json, draft: Draft) -> tuple[list[Any], list[ToolCall]]:
        choice = response["choices"][0]
        message = {name: value for name, value in choice["message"].items() if value and name not in ("annotations", "refusal")}
        text = message.get("content") or choice["message"].get("refusal") or ""
        draft.add_text("reasoning", ChatCompletions.reasoning(response))
        draft.add_text("text", text)
        # DeepSeek refuses a history in which a message with calls lacks this field, even if it was empty.
        if (reasoning := choice["message"].get("reasoning_content")) is not None and "tool_calls" in message:
            message["reasoning_content"] = reasoning
            draft.keep_reasoning(self.name, reasoning)
        calls = []
        for call in message.get("tool_calls", ()):
            call.pop("index", None)
            call["id"] = draft.unique_id(call.get("id") or "")
            calls.append(draft.add_call(call["id"], call["function"]["name"], parsed(call["function"].get("arguments"))))
        message |= {"role": "assistant", "content": text or None}
        return [message] if text or calls else [], calls


class ResponsesFormat(ApiFormat):
    name = "openai-responses"
    response_field = "output"

    def is_item(self, item: Any) -> bool:
        if not isinstance(item, dict) or "parts" in item:
            return False
        return "role" in item or ("type" in item and ("id" in item or "call_id" in item))

    def is_prompt(self, item: Any) -> bool:
        return self.is_item(item) and item.get("role") == "user"

    def of_prompt(self, content: list[str | File]) -> list[Any]:
        return [{"role": "user", "content": user_content(content, "input_text", self._of_file)}]

    def _of_file(self, file: File) -> Json:
        if file.media_type == PDF:
            return {"type": "input_file", "filename": PDF_NAME, "file_data": url_of_content(*file)}
        return {"type": "input_image", "image_url": url_of_content(*file), "detail": "auto"}

    def of_response(self, texts: list[str], calls: list[Call]) -> list[Any]:
        said = [{"role": "assistant", "content": text} for text in texts]
        requested = [{"type": "function_call", "call_id": call.id, **_function_of(call)} for call in calls]
        return [*said, *requested, *self.of_results(calls)]

    def of_results(self, calls: list[Call]) -> list[Any]:
        return [{"type": "function_call_output", "call_id": call.id, "output": call.result} for call in calls]

    def pieces_of(self, item: Any) -> list[Piece]:
        kind = item.get("type", "message")
        if kind in _LOCAL_CALLS:
            return [Requested(item["call_id"], item["name"], item.get("arguments") or {"input": item.get("input")})]
        if kind.removesuffix("_output") in _LOCAL_CALLS:
            return [Result(item["call_id"], item.get("output"))]
        if item.get("role") == "assistant":
            return texts_of(item.get("content"))
        return [Kept(item)] if kind in ("message", "compaction") else []

    def stop_reason(self, response: Json) -> str | None:
        details: Json = response.get("incomplete_details") or {}
        return details.get("reason") or response.get("status")

    def read(self, response: Json, draft: Draft) -> tuple[list[Any], list[ToolCall]]:
        items = response["output"]
        calls = [call for item in items if (call := show_item(item, draft)) is not None]
        return without_final_reasoning(items), calls


def without_final_reasoning(items: list[Any]) -> list[Any]:
    """The API refuses a history with reasoning that no output follows."""
    kept = list(items)
    while kept and kept[-1].get("type") == "reasoning":
        kept.pop()
    return kept


def show_item(item: Json, draft: Draft) -> ToolCall | None:
    """Adds an output item of the Responses API to the reply, and returns its call if the program must run one."""
    kind = item["type"]
    if kind in ("message", "reasoning"):
        for part in item.get("summary") or item.get("content") or ():
            draft.add_text("text" if kind == "message" else "reasoning", part.get("text") or part.get("refusal") or "")
    elif kind in _LOCAL_CALLS:
        item["call_id"] = draft.unique_id(item.get("call_id") or "")
        return draft.add_call(item["call_id"], item["name"], item.get("input") or parsed(item.get("arguments")))
    elif kind.endswith("_call"):  # The provider has run this tool.
        tool = item.get("name") or kind.removesuffix("_call")
        call = draft.add_call(draft.unique_id(item.get("id") or ""), tool, item.get("action") or parsed(item.get("arguments")))
        if item.get("error") or item.get("status") == "failed":
            draft.fail(call)
        else:
            draft.complete(call, item.get("output"), text_of_output(item.get("output")))
    return None


def _function_of(call: Call) -> Json:
    return {"name": call.tool, "arguments": json.dumps(call.input, ensure_ascii=False)}
