"""Collects the tool calls from the events of a stream of any supported API, for people who read the record."""

from __future__ import annotations

import json
from typing import Any


class StreamedToolCalls:
    """Events of other kinds or shapes are ignored."""

    def __init__(self) -> None:
        self._calls: list[tuple[str, list[str]]] = []
        self._arguments_at: dict[str, list[str]] = {}

    def add(self, event: object) -> None:
        match event:
            case (
                {"choices": list(items)}
                | {"delta": {"tool_calls": list(items)}}
                | {"candidates": list(items)}
                | {"content": {"parts": list(items)}}
            ):
                for item in items:
                    self.add(item)
            case {"function": dict(call), **place} | {"content_block": dict(call), **place}:
                self._extend(place.get("index"), call.get("name"), call.get("arguments"))
            case {"delta": {"partial_json": text}, "index": index}:
                self._extend(index, None, text)
            case {"type": "response.output_item.done", "item": {"name": name, "arguments": text}}:
                self._extend(None, name, text)
            case {"start": {"toolUse": dict(call)}, **place} | {"delta": {"toolUse": dict(call)}, **place}:
                self._extend(place.get("contentBlockIndex"), call.get("name"), call.get("input"))
            case {"step": {"type": "function_call", "name": name}, "index": index}:
                self._extend(index, name, None)
            case {"delta": {"type": "arguments_delta", "arguments": text}, "index": index}:
                self._extend(index, None, text)
            case {"functionCall": dict(call)}:
                self._extend(None, call.get("name"), json.dumps(call.get("args", {})))

    def _extend(self, index: object, name: object, arguments: object) -> None:
        if name and isinstance(name, str):
            self._arguments_at[str(index)] = []
            self._calls.append((name, self._arguments_at[str(index)]))
        if isinstance(arguments, str):
            self._arguments_at.get(str(index), []).append(arguments)

    def assembled(self) -> list[dict[str, Any]]:
        return [{"function": {"name": name, "arguments": "".join(pieces)}} for name, pieces in self._calls]
