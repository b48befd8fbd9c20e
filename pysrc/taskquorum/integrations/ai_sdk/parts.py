"""Converts the parts of an AI SDK `UIMessage` to the chunks of its stream. typescript/src/chat has the same rules."""

from __future__ import annotations

from typing import Any, Final

Part = dict[str, Any]
Chunk = dict[str, Any]

_FIELDS: Final = {
    "text": ("text",),
    "reasoning": ("text",),
    "step-start": (),
    "file": ("url", "mediaType"),
    "source-url": ("sourceId", "url", "title?"),
    "source-document": ("sourceId", "mediaType", "title", "filename?"),
}
"""The string fields of each part type, except tool and data parts. A name that ends with `?` is optional."""


def is_tool(part: Part) -> bool:
    return bool(part["type"].startswith("tool-") or part["type"] == "dynamic-tool")


def _fields_of(part: Part) -> tuple[str, ...] | None:
    if is_tool(part):
        return ("toolCallId", "title?", "errorText?", *(["toolName"] if part["type"] == "dynamic-tool" else []))
    return ("id?",) if part["type"].startswith("data-") else _FIELDS.get(part["type"])


def as_part(value: Any) -> Part:
    """Returns a valid part unchanged. Wraps any other value in a `data-ui` part, because `useChat` fails on an invalid part."""
    names = _fields_of(value) if isinstance(value, dict) and isinstance(value.get("type"), str) else None
    is_valid = names is not None and all(
        isinstance(value.get(name.rstrip("?")), str | None if name.endswith("?") else str) for name in names
    )
    return dict(value) if is_valid else {"type": "data-ui", "data": value}


def key_of(part: Part) -> str | None:
    """Returns a key that is the same for all versions of a part, or None if the part cannot be updated."""
    if is_tool(part):
        return f"tool {part['toolCallId']}"
    return f"{part['type']} {part['id']}" if part["type"].startswith("data-") and part.get("id") else None


def chunks_of(part: Part, part_id: str) -> list[Chunk]:
    """Returns the stream chunks that add or update a part of a message.

    A text or reasoning part gets the id `part_id`. Its end chunk is not included, so more text can follow.
    """
    kind = part["type"]
    names = [name.rstrip("?") for name in _fields_of(part) or ()]
    fields = {name: part[name] for name in names if part.get(name) is not None}
    if kind in ("text", "reasoning"):
        return [{"type": f"{kind}-start", "id": part_id}, {"type": f"{kind}-delta", "id": part_id, "delta": part["text"]}]
    if kind == "step-start":
        return []
    if kind.startswith("data-"):
        return [{"type": kind, **fields, "data": part.get("data")}]
    if not is_tool(part):
        return [{"type": kind, **fields}]

    error_text = fields.pop("errorText", "The tool has failed.")
    call = {"toolCallId": part["toolCallId"]}
    named = {"dynamic": True} if kind == "dynamic-tool" else {"toolName": kind.removeprefix("tool-")}
    chunks: list[Chunk] = [{"type": "tool-input-available", **fields, **named, "input": part.get("input")}]
    approval = part["approval"] if isinstance(part.get("approval"), dict) else {}
    approval_id = str(approval.get("id") or part["toolCallId"])
    request = {"type": "tool-approval-request", **call, "approvalId": approval_id}
    match part.get("state"):
        case "approval-requested":
            chunks.append({**request, "reason": str(approval.get("requestReason") or "")})
        case "output-available":
            preliminary = {"preliminary": True} if part.get("preliminary") is True else {}
            chunks.append({"type": "tool-output-available", **call, "output": part.get("output"), **preliminary})
        case "output-error":
            chunks.append({"type": "tool-output-error", **call, "errorText": error_text})
        case "output-denied":
            chunks += [request, {"type": "tool-approval-response", "approvalId": approval_id, "approved": False}]
            chunks.append({"type": "tool-output-denied", **call})
    return chunks
