"""Recognizes a request that lets the provider do more than generate a response. A rerun must not send one."""

from __future__ import annotations

from typing import Any, Final

REASON: Final = "a request with tools or a conversation that the provider manages"
_FIELDS: Final = ("mcp_servers", "web_search_options", "search_parameters", "plugins", "container", "conversation", "agent")
_DECLARATIONS: Final = {"functionDeclarations", "function_declarations", "toolSpec", "cachePoint"}


def lets_provider_act(body: Any) -> bool:
    """Any tool that is not a plain function counts, so that tools which providers add later count too."""
    if not isinstance(body, dict):
        return False
    has_stored_prompt = isinstance(body.get("prompt"), dict)  # It can bring tools of its own.
    if has_stored_prompt or any(body.get(name) not in (None, []) for name in _FIELDS):
        return True
    return lets_provider_act(body.get("toolConfig")) or not all(map(_is_function, body.get("tools") or ()))


def _is_function(tool: Any) -> bool:
    if not isinstance(tool, dict):
        return False
    if tool.get("type"):
        return tool["type"] in ("function", "custom")
    return "name" in tool or {name for name, value in tool.items() if value is not None} <= _DECLARATIONS
