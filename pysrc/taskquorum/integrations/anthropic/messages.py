"""Reads the requests, responses and stream events of Anthropic's Messages API."""

from __future__ import annotations

import contextlib
import copy
import json
from collections.abc import Iterator
from typing import Final

import jiter

from taskquorum.integrations.models.endpoints import Endpoint, Json, count

_STOP_FIELDS: Final = ("stop_reason", "stop_sequence", "stop_details", "container")


class Messages(Endpoint):
    """A call of `/v1/messages`."""

    def __init__(self, body: Json) -> None:
        super().__init__(body)
        self._inputs: dict[int, str] = {}
        """The JSON arguments received so far for each tool call, keyed by the index of the call's content block."""

    def max_output_tokens(self, default: int) -> int:
        return count(self.body, "max_tokens") or default

    def text(self, response: Json) -> str:
        return "".join(block.get("text") or "" for block in response.get("content") or () if block.get("type") == "text")

    @staticmethod
    def reasoning(event: Json) -> str:
        return (event.get("delta") or {}).get("thinking") or ""

    def add(self, event: Json) -> str:
        kind = event.get("type")
        event = copy.deepcopy(event)
        if kind == "message_start":
            self.response = event["message"] | {"content": event["message"].get("content") or []}
        elif kind == "content_block_start":
            self.response["content"].append(event["content_block"])
        elif kind == "content_block_delta":
            return self._continue_block(event["index"], event["delta"])
        elif kind == "content_block_stop" and (text := self._inputs.pop(event["index"], "")):
            # The JSON is cut off if the model reached max_tokens, so partial JSON is accepted, as it is in the `anthropic`
            # package.
            with contextlib.suppress(ValueError):
                self.response["content"][event["index"]]["input"] = jiter.from_json(text.encode(), partial_mode=True)
        elif kind == "message_delta":
            usage = {name: value for name, value in (event.get("usage") or {}).items() if value is not None}
            others = {name: value for name, value in event.items() if name not in ("type", "delta", "usage")}
            self.response |= {**others, **event["delta"], "usage": (self.response.get("usage") or {}) | usage}
            self.is_finishing = True
        return ""

    def _continue_block(self, index: int, delta: Json) -> str:
        block = self.response["content"][index]
        kind = delta.pop("type", None)
        if kind == "input_json_delta":
            self._inputs[index] = self._inputs.get(index, "") + delta["partial_json"]
        elif kind == "citations_delta":
            block["citations"] = [*(block.get("citations") or ()), delta["citation"]]
        else:
            for name, value in delta.items():
                block[name] = (block.get(name) or "") + value if isinstance(value, str) and name != "signature" else value
        return delta["text"] if kind == "text_delta" else ""

    def events(self, response: Json) -> Iterator[Json]:
        stop = {name: response[name] for name in _STOP_FIELDS if name in response}
        yield {"type": "message_start", "message": {**response, **dict.fromkeys(stop), "content": []}}
        for index, block in enumerate(response.get("content") or ()):
            start = dict(block)
            deltas = []
            for name in ("text", "thinking", "signature"):
                if block.get(name) and block.get("type") in ("text", "thinking"):
                    start[name] = ""
                    deltas.append({"type": f"{name}_delta", name: block[name]})
            if block.get("input") and str(block.get("type")).endswith("tool_use"):
                start["input"] = {}
                deltas.append({"type": "input_json_delta", "partial_json": json.dumps(block["input"])})
            yield {"type": "content_block_start", "index": index, "content_block": start}
            yield from ({"type": "content_block_delta", "index": index, "delta": delta} for delta in deltas)
            yield {"type": "content_block_stop", "index": index}
        if response.get("stop_reason"):
            yield {"type": "message_delta", "delta": stop, "usage": response.get("usage")}
            yield {"type": "message_stop"}
