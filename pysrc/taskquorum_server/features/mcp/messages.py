"""Reads the JSON-RPC message of an MCP request, and checks it against the rules of its protocol version. This module does no I/O.

No node keeps a session. A request of the current version carries the client's capabilities. A legacy request does not, so it is
served as if its client had none.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType, field

from taskquorum.common import mcp_wire as wire
from taskquorum_server.http import problems
from taskquorum_server.http.bodies import strip_bom
from taskquorum_server.http.field_types import empty_object, json_null

VERSIONS: Final = (wire.CURRENT_VERSION, *wire.LEGACY_VERSIONS)
TASKS_EXTENSION: Final = "io.modelcontextprotocol/tasks"


class RpcError(Exception):
    """A request that is refused with a JSON-RPC error."""

    def __init__(self, code: int, message: str, data: object = None) -> None:
        super().__init__(message)
        self.code = code
        self.data = data


class Envelope(Struct):
    """A JSON-RPC request, or a notification if it has no `id`."""

    jsonrpc: str = ""
    id: int | str | UnsetType = UNSET
    method: str = ""
    params: Raw = field(default_factory=json_null)


class FormResponse(Struct):
    """A person's response to a form. `action` is `accept`, `decline` or `cancel`."""

    action: str = ""
    content: dict[str, Raw] | None = None


class _Capabilities(Struct):
    elicitation: dict[str, Raw] | None = None
    extensions: dict[str, Raw] | None = None


class _Meta(Struct, rename={"version": wire.VERSION_META, "capabilities": wire.CAPABILITIES_META}):
    version: str | None = None
    capabilities: _Capabilities | None = None
    traceparent: Any = None


class Params(Struct, rename="camel"):
    """The parameters of all methods that the endpoint serves. Unknown ones are ignored, as MCP requires."""

    meta: _Meta | None = field(name="_meta", default=None)
    name: str | None = None
    arguments: Raw = field(default_factory=empty_object)
    request_state: str | None = None
    input_responses: dict[str, FormResponse] | None = None
    task_id: str | None = None
    cursor: str | None = None
    protocol_version: str | None = None
    request_id: Any = None


class Request(NamedTuple):
    """A checked request, together with what its client supports."""

    method: str
    params: Params
    is_legacy: bool = True
    shows_forms: bool = False
    follows_tasks: bool = False


_envelope: Final = msgspec.json.Decoder(Envelope)
_params: Final = msgspec.json.Decoder(Params | None)


def read_envelope(body: bytes) -> Envelope:
    """Decodes a request body. Raises RpcError."""
    body = strip_bom(body)
    try:
        return _envelope.decode(body)
    except msgspec.ValidationError as error:
        if body.lstrip().startswith(b"["):
            raise RpcError(wire.INVALID_REQUEST, "MCP does not allow batches. Send each message in its own request") from error
        detail = problems.from_validation(error).detail
        raise RpcError(wire.INVALID_REQUEST, f"the body is not a JSON-RPC message: {detail}") from error
    except msgspec.DecodeError as error:
        raise RpcError(wire.PARSE_ERROR, problems.from_decode(error, "", body).detail) from error
    except (UnicodeDecodeError, RecursionError) as error:
        raise RpcError(wire.PARSE_ERROR, "the body is not UTF-8, or is nested too deeply. Send plain JSON in UTF-8") from error


def read_request(envelope: Envelope, headers: Mapping[str, str]) -> Request:
    """Decodes a message's parameters, and compares them with the HTTP headers. Raises RpcError."""
    if envelope.jsonrpc != "2.0" or not envelope.method:
        raise RpcError(wire.INVALID_REQUEST, 'the message is not a JSON-RPC request. It needs "jsonrpc": "2.0" and a method')
    try:
        params = _params.decode(envelope.params) or Params()
    except msgspec.DecodeError as error:
        raise RpcError(wire.INVALID_PARAMS, f"the parameters are not valid: {problems.from_decode(error).detail}") from error
    except (UnicodeDecodeError, RecursionError) as error:
        raise RpcError(wire.INVALID_PARAMS, "the parameters are not UTF-8, or are nested too deeply. Send plain JSON") from error
    meta = params.meta or _Meta()
    in_header = headers.get("mcp-protocol-version")
    if meta.version is not None and meta.version != in_header:
        raise _mismatch("MCP-Protocol-Version", in_header, meta.version)
    # `initialize` negotiates the version in its body, so it may name any version.
    if in_header not in (None, *VERSIONS) and envelope.method != "initialize":
        requested = str(in_header)[:100]
        raise RpcError(
            wire.UNSUPPORTED_VERSION,
            f"the protocol version {requested!r} is not supported. Use one of {', '.join(VERSIONS)}",
            {"supported": VERSIONS, "requested": requested},
        )
    if in_header != wire.CURRENT_VERSION or envelope.id is UNSET:
        return Request(envelope.method, params)
    if meta.version is None or meta.capabilities is None:
        detail = f"in version {in_header}, params._meta must have {wire.VERSION_META} and {wire.CAPABILITIES_META}. Add them"
        raise RpcError(wire.INVALID_PARAMS, detail)
    _check_routing_headers(envelope.method, params, headers)
    shows_forms = wire.shows_forms({"elicitation": meta.capabilities.elicitation})
    return Request(envelope.method, params, False, shows_forms, TASKS_EXTENSION in (meta.capabilities.extensions or ()))


def _check_routing_headers(method: str, params: Params, headers: Mapping[str, str]) -> None:
    """Checks that a gateway that reads only the headers sees the same request as the node."""
    if headers.get("mcp-method") != method:
        raise _mismatch("Mcp-Method", headers.get("mcp-method"), method)
    name = {"name": params.name, "taskId": params.task_id}.get(wire.NAME_PARAMETERS.get(method, ""))
    in_header = headers.get("mcp-name")
    # The official client omits the header for the methods of extensions, so only `tools/call` requires it.
    if name is not None and (method == "tools/call" if in_header is None else wire.from_header(in_header) != name):
        raise _mismatch("Mcp-Name", in_header, name)


def _mismatch(header: str, value: str | None, expected: str) -> RpcError:
    found = "is missing" if value is None else f"is {value[:100]!r}"
    return RpcError(wire.HEADER_MISMATCH, f"the header {header} {found}. Set it to {expected[:100]!r}, as in the body")
