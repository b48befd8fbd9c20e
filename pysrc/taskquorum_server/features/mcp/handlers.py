"""The handler of `POST /mcp`, which passes one JSON-RPC request to its method and responds with one JSON object.

The response is never a stream, because MCP treats a closed stream as a cancellation. Here, a lost connection ends only the wait.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec import UNSET

from taskquorum.common import mcp_wire as wire
from taskquorum.common.release import release
from taskquorum.errors import OutcomeUnknownError, ProblemError
from taskquorum_server.auth.browsers import Browsers
from taskquorum_server.features.blobs.operations import BlobOperations
from taskquorum_server.features.human_input.operations import QuestionOperations
from taskquorum_server.features.mcp import messages, task_handles
from taskquorum_server.features.mcp.keyless_calls import KeylessCalls
from taskquorum_server.features.mcp.messages import Request, RpcError
from taskquorum_server.features.mcp.reports import Reporter
from taskquorum_server.features.mcp.tools import Tools
from taskquorum_server.features.mcp.watching import Watcher
from taskquorum_server.features.tasks.operations import TaskOperations
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call

TOOLS_FRESH_MS: Final = 5_000
"""How long a client may cache the list of tools, which changes whenever a task type is published."""
DISCOVERY_FRESH_MS: Final = 3_600_000
INSTRUCTIONS: Final = (
    "taskquorum runs tasks on a fleet of agents, and keeps them running through failures. list_task_types shows what the agents "
    "can do. If a call returns a task that has not finished, follow it with get_task instead of starting it again. Pass a key "
    "when starting work, so that repeating the call is safe. A task's questions are for the user; never answer them yourself."
)
_SERVER: Final = {"name": "taskquorum", "version": release()}


async def mcp(
    call: Call,
    browsers: Browsers,
    tasks: TaskOperations,
    questions: QuestionOperations,
    blobs: BlobOperations,
    keyless_calls: KeylessCalls,
) -> None:
    """Serves one MCP message."""
    headers = call.request.headers
    browsers.check_origin(headers)
    is_current = headers.get("mcp-protocol-version") == wire.CURRENT_VERSION
    request_id: int | str | None = None
    is_understood = False
    try:
        envelope = messages.read_envelope(call.request.body)
        request_id = None if envelope.id is UNSET else envelope.id
        request = messages.read_request(envelope, headers)
        if request_id is None:
            if request.method == "notifications/cancelled" and isinstance(request.params.request_id, int | str):
                keyless_calls.cancel(call, request.params.request_id)
            call.answer(202, b"", b"text/plain")
            return
        is_understood = True
        watcher = Watcher(call, tasks, questions)
        reporter = Reporter(call, blobs)
        tools = Tools(call, request, request_id, tasks, watcher, reporter, keyless_calls)
        result = await _serve(call, request, tools, tasks, watcher, reporter)
    except RpcError as error:
        # A legacy client expects a method's errors with status 200, and takes a 404 to mean that its session has ended.
        status = 200 if is_understood and not is_current else 404 if error.code == wire.METHOD_NOT_FOUND else 400
        call.object(wire.error_response(request_id, error.code, str(error), error.data), status=status)
    except ProblemError as problem:
        _fail(call, request_id, problem)
    else:
        if is_current:
            result = {"resultType": "complete", **result, "_meta": {"io.modelcontextprotocol/serverInfo": _SERVER}}
        call.object({"jsonrpc": "2.0", "id": request_id, "result": result})


async def _serve(
    call: Call, request: Request, tools: Tools, tasks: TaskOperations, watcher: Watcher, reporter: Reporter
) -> dict[str, Any]:
    params = request.params
    if params.meta is not None and isinstance(params.meta.traceparent, str):
        call.request.headers.setdefault("traceparent", params.meta.traceparent)
    match request.method:
        case "initialize" if request.is_legacy:
            version = params.protocol_version if params.protocol_version in wire.LEGACY_VERSIONS else wire.LEGACY_VERSIONS[0]
            return {
                "protocolVersion": version,
                "capabilities": {"tools": {}},
                "serverInfo": _SERVER,
                "instructions": INSTRUCTIONS,
            }
        case "ping" if request.is_legacy:
            return {}
        case "server/discover" if not request.is_legacy:
            return {
                "supportedVersions": messages.VERSIONS,
                "capabilities": {"tools": {}, "extensions": {messages.TASKS_EXTENSION: {}}},
                "instructions": INSTRUCTIONS,
                "ttlMs": DISCOVERY_FRESH_MS,
                "cacheScope": "public",
            }
        case "tools/list":
            listed = await tools.listing()
            return listed if request.is_legacy else listed | {"ttlMs": TOOLS_FRESH_MS, "cacheScope": "private"}
        case "tools/call":
            return await tools.call()
        case method if method in task_handles.METHODS and not request.is_legacy:
            return await task_handles.serve(call, request, tasks, watcher, reporter)
        case method:
            detail = f"the method {method[:100]!r} is not supported in this protocol version. Use tools/list and tools/call"
            raise RpcError(wire.METHOD_NOT_FOUND, detail)


def _fail(call: Call, request_id: object, problem: ProblemError) -> None:
    """Responds with a JSON-RPC error. It keeps the HTTP status by which clients and load balancers decide whether to retry."""
    document = problems.document(problem)
    message = problem.detail
    if isinstance(problem, OutcomeUnknownError):
        message = "the call may or may not have taken effect. Repeat it with the same key. Without a key, check list_tasks first"
    is_mistake = problem.status < 500 and problem.status not in (401, 429)
    error = wire.error_response(request_id, wire.INVALID_PARAMS if is_mistake else wire.INTERNAL_ERROR, message, document)
    status = 400 if is_mistake and problem.status != 403 else problem.status
    call.json(msgspec.json.encode(error), status=status, extra=problems.render(problem)[1])
