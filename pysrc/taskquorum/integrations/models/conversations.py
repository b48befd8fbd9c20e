"""Separates the conversation in a model request from its settings, which a deploy may change under a waiting task."""

from __future__ import annotations

import re
from typing import Any, Final

from taskquorum.integrations.models.records import ModelRequest

_SETTING: Final = re.compile(
    r"model|system|instructions|temperature|top_[pk]|max_\w*tokens|\w+_penalty|seed|stop(_sequences)?|logit_bias|reasoning\w*"
    r"|thinking|effort|verbosity|service_tier|speed|store|prompt_cache\w+|cache_control"
)
_DESCRIBED: Final = (
    "tools",
    "functions",
    "response_format",
    "text",
    "output_config",
    "output_format",
    "ls_structured_output_format",
)


def conversation_of(request: ModelRequest) -> dict[str, Any] | None:
    """Returns a request without its system prompt, model, sampling settings and descriptions, or None if it has no messages."""
    if request.operation != "chat" or not isinstance(request.content, dict):
        return None
    kept: dict[str, Any] = {}
    for name, value in request.content.items():
        if name in _DESCRIBED:
            kept |= {name: bare} if (bare := _without_descriptions(value)) else {}
        elif name in ("messages", "input") and isinstance(value, list):
            kept[name] = [one for one in value if not _is_system_message(one)]
        elif not _SETTING.fullmatch(str(name)):
            kept[name] = value
    return kept if kept.get("messages") or kept.get("input") else None


def _is_system_message(message: Any) -> bool:
    if isinstance(message, dict):
        return message.get("role", message.get("type")) in ("system", "developer")
    return isinstance(message, list | tuple) and bool(message) and message[0] == "system"


def _without_descriptions(value: Any) -> Any:
    if isinstance(value, dict):
        dropped = [name for name in ("description", "effort", "verbosity") if isinstance(value.get(name), str)]
        return {name: _without_descriptions(one) for name, one in value.items() if name not in dropped}
    return [_without_descriptions(one) for one in value] if isinstance(value, list) else value
