"""The parts of the Model Context Protocol (MCP) that the server's endpoint and the `taskquorum mcp` bridge share."""

from __future__ import annotations

import base64
import re
from typing import Any, Final

CURRENT_VERSION: Final = "2026-07-28"
"""In this version, every request carries the protocol version and the client's capabilities."""
LEGACY_VERSIONS: Final = ("2025-11-25", "2025-06-18")
"""In these versions, the client states its capabilities only once, in `initialize`."""
VERSION_META: Final = "io.modelcontextprotocol/protocolVersion"
CAPABILITIES_META: Final = "io.modelcontextprotocol/clientCapabilities"

PARSE_ERROR: Final = -32700
INVALID_REQUEST: Final = -32600
METHOD_NOT_FOUND: Final = -32601
INVALID_PARAMS: Final = -32602
INTERNAL_ERROR: Final = -32603
HEADER_MISMATCH: Final = -32020
MISSING_CAPABILITY: Final = -32021
UNSUPPORTED_VERSION: Final = -32022

NAME_PARAMETERS: Final = {"tools/call": "name", "tasks/get": "taskId", "tasks/update": "taskId", "tasks/cancel": "taskId"}
"""For each method, the parameter whose value the header `Mcp-Name` repeats."""
WAIT_MS_MAX: Final = 45_000
"""The longest time for which a tool call waits for its task. Many clients abandon a call after a minute."""

_PLAIN_HEADER: Final = re.compile(r"[!-~]([ -~]*[!-~])?")
_ENCODED_HEADER: Final = re.compile(r"=\?base64\?(.*)\?=")


def error_response(request_id: object, code: int, message: str, data: object = None) -> dict[str, Any]:
    """Returns a JSON-RPC error. `request_id` is None if the request's id could not be read."""
    error = {"code": code, "message": message} | ({} if data is None else {"data": data})
    return {"jsonrpc": "2.0", **({} if request_id is None else {"id": request_id}), "error": error}


def shows_forms(capabilities: object) -> bool:
    """Returns whether a client's capabilities include elicitation through forms. An empty object means forms only."""
    modes = capabilities.get("elicitation") if isinstance(capabilities, dict) else None
    return isinstance(modes, dict) and ("form" in modes or "url" not in modes)


def to_header(value: str) -> str:
    """Encodes a value for an `Mcp-*` header, in Base64 unless it is plain ASCII."""
    if _PLAIN_HEADER.fullmatch(value) and not _ENCODED_HEADER.fullmatch(value):
        return value
    return f"=?base64?{base64.b64encode(value.encode(errors='replace')).decode()}?="


def from_header(text: str) -> str | None:
    """Decodes the value of an `Mcp-*` header. Returns None if its Base64 is malformed."""
    encoded = _ENCODED_HEADER.fullmatch(text)
    try:
        return text if encoded is None else base64.b64decode(encoded[1], validate=True).decode()
    except ValueError:
        return None
