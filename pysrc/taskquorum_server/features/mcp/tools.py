"""Lists and calls the tools: the built-in ones, and one for each published task type.

Every tool works through the operations that the HTTP API uses, which check the token's scopes and tenant.

No tool answers a task's question. Answers come only from `inputResponses`, which the client fills in from a form that it has
shown to its user. The model writes only a call's arguments.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import cache
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from taskquorum.common import mcp_wire as wire
from taskquorum.common.ids import is_uuid
from taskquorum.common.protocol import DEFAULT_TENANT, END_STATUSES
from taskquorum.errors import ConflictError, InvalidError, ProblemError
from taskquorum_server._native import StateReader
from taskquorum_server.auth.access import Permission
from taskquorum_server.auth.permissions import LOOKS, READS, SUBMITS
from taskquorum_server.features.mcp import arguments as given
from taskquorum_server.features.mcp import forms, published, reports
from taskquorum_server.features.mcp.keyless_calls import KeylessCall, KeylessCalls
from taskquorum_server.features.mcp.messages import Request, RpcError
from taskquorum_server.features.mcp.reports import Reporter, tool_result
from taskquorum_server.features.mcp.task_handles import handle
from taskquorum_server.features.mcp.watching import Seen, Watcher, decode_tasks
from taskquorum_server.features.task_types import catalog
from taskquorum_server.features.task_types.schema import Publication
from taskquorum_server.features.tasks.idempotency import idempotency_key
from taskquorum_server.features.tasks.operations import CANCELS, TaskOperations
from taskquorum_server.http import reads
from taskquorum_server.http.bodies import check_text, decode
from taskquorum_server.http.call import Call
from taskquorum_server.http.large_requests import is_large

TASK_AFTER_S: Final = 2.0
"""A client that supports MCP tasks gets one if the result has not arrived after this long."""
NO_AGENT_WAIT_S: Final = 3.0
"""`run_task` waits only this long if no running agent handles the task, because the usual cause is a mistyped task type."""
TOOLS_PAGE: Final = 100
TASK_TYPE_LENGTH_MAX: Final = 50
TYPES_BYTES_MAX: Final = 48 << 10
"""`list_task_types` leaves out the descriptions and schemas once they add up to this size."""

Result = dict[str, Any]


class Tools:
    """Serves `tools/list` and `tools/call` for one request."""

    def __init__(
        self,
        call: Call,
        request: Request,
        request_id: int | str,
        tasks: TaskOperations,
        watcher: Watcher,
        reporter: Reporter,
        keyless_calls: KeylessCalls,
    ) -> None:
        self._request_id = request_id
        self._keyless_calls = keyless_calls
        self._keyless: KeylessCall | None = None
        self._call = call
        self._request = request
        self._tasks = tasks
        self._watcher = watcher
        self._reporter = reporter
        self._tenant: str = call.query.get("tenant") or call.tenant or DEFAULT_TENANT
        self._started = call.loop.time()
        self._wait_s: float = call.query.get("wait_ms", wire.WAIT_MS_MAX) / 1000

    async def listing(self) -> Result:
        """Lists the tools that the token may use, in a stable order. The cursor is the name of the last published tool."""
        after = self._request.params.cursor
        if after and not published.is_usable(after, ()):
            raise RpcError(wire.INVALID_PARAMS, "the cursor is invalid. Pass the nextCursor of the previous page")
        shown = [_described(name) for name, tool in _BUILT_IN.items() if not after and self._may(tool.permission)]
        if not self._may(SUBMITS):
            return {"tools": shown}
        await self._call.catch_up()
        more, cursor = await reads.result(self._call, lambda: _published_tools(self._call.state, self._tenant, after or ""))
        return {"tools": shown + more} | ({} if cursor is None else {"nextCursor": cursor})

    async def call(self) -> Result:
        """Calls a tool. Raises RpcError for an unknown tool, and ProblemError if the same call may succeed later."""
        params = self._request.params
        if params.name is None:
            raise RpcError(wire.INVALID_PARAMS, "the parameter 'name' is missing. Pass a name from tools/list")
        arguments = b"{}" if bytes(params.arguments) == b"null" else bytes(params.arguments)
        if not arguments.startswith(b"{"):
            raise RpcError(wire.INVALID_PARAMS, "the parameter 'arguments' must be a JSON object")
        try:
            result = await self._call_tool(params.name, arguments)
            if self._keyless is not None and not self._keyless_calls.deliver(self._keyless):
                raise ConflictError("the call was cancelled, but its task continues. Repeat the call to get that task")
        except ProblemError as problem:
            if problem.status in (401, 429) or problem.status >= 500:
                raise
            return reports.refusal(problem)
        finally:
            self._abandon()
        return result

    async def _call_tool(self, name: str, arguments: bytes) -> Result:
        check_text(arguments)
        request_state = self._request.params.request_state
        if request_state is not None and self._request.shows_forms and name != "get_task":
            # The call is repeated with a person's answers. Its task exists already.
            return await self._finish(await self._watcher.look(request_state), self._wait_s)
        if (tool := _BUILT_IN.get(name)) is not None:
            self._call.require(tool.permission)
            return await tool.run(self, decode(_decoder(tool.arguments), arguments))
        return await self._run_published(name, arguments)

    def _abandon(self) -> None:
        """Leaves this call's task to a retry, unless its id has been delivered."""
        if self._keyless is not None:
            self._keyless_calls.abandon(self._keyless)

    def _may(self, permission: Permission) -> bool:
        return any(map(self._call.principal.holds, permission.scopes))

    # ---- starting tasks ----

    async def _run_published(self, name: str, arguments: bytes) -> Result:
        self._call.require(SUBMITS)
        await self._call.catch_up()
        task_type, found = await reads.result(self._call, lambda: _find_published(self._call.state, self._tenant, name))
        if found is None:
            detail = f"there is no tool {name[:100]!r}. List the tools again, or use run_task for a type that is not published"
            raise RpcError(wire.INVALID_PARAMS, detail)
        return await self._run(published.task_arguments(task_type, found.input_schema, arguments), self._wait_s)

    async def run_task(self, arguments: given.TaskArguments) -> Result:
        return await self._run(arguments, NO_AGENT_WAIT_S)

    async def _run(self, arguments: given.TaskArguments, no_agent_wait_s: float) -> Result:
        submitted = await self._submit(arguments)
        warnings = submitted.get("warnings", ())
        has_no_agent = any(warning["code"] == "no_agent" for warning in warnings)
        seen = await self._watcher.look(submitted["id"], local=True)
        more = {"repeated": submitted["repeated"], "created_at": seen.task.created_at} if "repeated" in submitted else {}
        return await self._finish(seen, no_agent_wait_s if has_no_agent else self._wait_s, warnings, **more)

    async def submit_task(self, arguments: given.TaskArguments | given.GraphArguments) -> Result:
        submitted = await self._submit(arguments)
        del submitted["revision"]
        return tool_result(submitted)

    async def submit_graph(self, arguments: given.GraphArguments) -> Result:
        if arguments.dry_run:
            return tool_result(await self._tasks.dry_run(self._call, self._body(arguments)))
        return await self.submit_task(arguments)

    async def _submit(self, arguments: given.TaskArguments | given.GraphArguments) -> dict[str, Any]:
        """Submits under the call's `key`, or else under the header `Idempotency-Key`, or else under a generated key."""
        body = self._body(arguments)
        if arguments.key is not UNSET:
            mark = {"repeated": "This key was used before, so this is the earlier task. To run it again, choose a new key."}
            return await self._tasks.submit(self._call, body, key=arguments.key, if_repeated=mark)
        if key := idempotency_key(self._call):
            return await self._tasks.submit(self._call, body, key=key)
        self._keyless = self._keyless_calls.begin(self._call, self._request_id, body)
        mark = {"repeated": "An identical call got no result, so this is the task that it started."}
        # A later wait notices only a disconnect that happens during that wait. A large body must keep its reservation of memory,
        # which a request with `on_gone` gives up.
        if not is_large(self._call.request.body):
            self._call.on_gone = self._abandon
        try:
            return await self._tasks.submit(self._call, body, key=self._keyless.key, if_repeated=mark)
        finally:
            self._call.on_gone = None
            if not self._call.request.body:  # An empty body means that the client has disconnected.
                self._abandon()

    def _body(self, arguments: given.Arguments) -> bytes:
        # The token's own tenant is left out, so that the body is the same as that of an equal submit over HTTP.
        is_implied = self._tenant == (self._call.tenant or DEFAULT_TENANT)
        return msgspec.json.encode(given.submit_body(arguments) | ({} if is_implied else {"tenant": self._tenant}))

    async def _finish(self, seen: Seen, wait_s: float, warnings: Any = (), **more: Any) -> Result:
        """Returns the result of a task that this call has started, or else a form, an MCP task or the task's id."""
        if self._request.follows_tasks and self._request.params.request_state is None:
            seen = await self._watcher.wait(seen, self._deadline(TASK_AFTER_S))
            if seen.task.status not in END_STATUSES:
                return {"resultType": "task", **handle(seen)}
            return await self._reporter.outcome(seen, **more)
        seen, asking = await self._follow(seen, wait_s)
        advice = (
            "The task waits for an agent, which a pool may be starting now. Follow it with get_task. Cancel it only if the "
            "warnings show a mistake in your call."
        )
        more |= {"warnings": warnings, "message": advice} if warnings and seen.task.status == "ready" else {}
        return asking or await self._reporter.outcome(seen, **more)

    async def _follow(self, seen: Seen, wait_s: float) -> tuple[Seen, Result | None]:
        """Delivers the call's answers and waits. Also returns the request for further answers, if the client shows forms."""
        can_ask = self._request.shows_forms and self._may(SUBMITS)
        responses = (self._request.params.input_responses or {}) if can_ask else {}
        mistakes = await self._watcher.deliver(seen, responses)
        if responses:
            seen = await self._watcher.look(seen.task.id, local=True)
        seen = await self._watcher.wait(seen, self._deadline(wait_s))
        is_declined = any(response.action != "accept" for response in responses.values())
        if not can_ask or not seen.questions or is_declined:
            return seen, None
        requests = {}
        for question in seen.questions:
            correction = f"\n\nThe last answer was not accepted: {mistakes[question.key]}" if question.key in mistakes else ""
            requests[question.key] = forms.form(question.prompt + correction, question.schema)
        return seen, {"resultType": "input_required", "inputRequests": requests, "requestState": seen.task.id}

    def _deadline(self, wait_s: float) -> float:
        return self._started + min(wait_s, self._wait_s)

    # ---- reading and cancelling ----

    async def get_task(self, arguments: given.GetArguments) -> Result:
        seen, asking = await self._follow(await self._watcher.look(arguments.id), arguments.wait_s)
        if asking:
            return asking
        report = await self._reporter.report(seen, arguments.offset)
        return tool_result(report | ({"log": self._reporter.log(seen.task)} if arguments.log else {}))

    async def list_tasks(self, arguments: given.ListArguments) -> Result:
        parent = _or_none(arguments.parent)
        label = _or_none(arguments.label)
        if parent is not None and not is_uuid(parent):
            raise InvalidError(f"parent must be a task id, which is a UUID, got {parent[:100]!r}", field="/parent")
        page = await self._tasks.list(
            self._call,
            tenant=self._tenant,
            status=_or_none(arguments.status),
            task_type=_or_none(arguments.task_type),
            parent=parent,
            session=_or_none(arguments.session),
            label=None if label is None else (label.partition("=")[0], label.partition("=")[2]),
            limit=arguments.limit,
            cursor=_or_none(arguments.cursor),
        )
        tasks: list[dict[str, Any]] = [
            reports.summary(task) | {"created_at": task.created_at} for task in decode_tasks(page.items)
        ]
        for task in tasks:
            if "error" in task:
                task["error"] = {"code": task["error"]["code"], "message": task["error"]["message"][:200]}
        more = {"next_cursor": page.cursor, "message": "More tasks may match. To continue, pass next_cursor as cursor."}
        return tool_result({"tasks": tasks} | ({} if page.cursor is None else more))

    async def explain_task(self, arguments: given.IdArguments) -> Result:
        found = await self._tasks.explain(self._call, arguments.id, agents=3)
        names = ("id", "status", "why", "would_run", "held_back", "predicted_start", "predicted_end")
        return tool_result({name: found[name] for name in names if found.get(name)})

    async def cancel_task(self, arguments: given.IdArguments) -> Result:
        state = await self._tasks.cancel(self._call, arguments.id)
        return tool_result({"id": state["id"], "status": state["status"]})

    async def list_task_types(self, _: given.Arguments) -> Result:
        await self._call.catch_up()
        listed = await reads.result(self._call, lambda: catalog.list_task_types(self._call.state, self._tenant))
        names = published.tool_names((one.name for one in listed.items if one.published), _BUILT_IN)
        tools = {task_type: name for name, task_type in names.items()}
        shown = []
        bytes_left = TYPES_BYTES_MAX
        for one in listed.items:
            details = {"description": one.description, "input_schema": one.input_schema}
            if msgspec.json.encode(one.input_schema) in (b"null", b"{}"):
                del details["input_schema"]
            bytes_left -= len(msgspec.json.encode(details))
            more = {
                "tool": tools.get(one.name),
                "usual_ms": one.p50_ms and round(one.p50_ms),
                **(details if bytes_left > 0 else {}),
            }
            shown.append({"name": one.name, "agents": one.agents} | {name: value for name, value in more.items() if value})
        return tool_result({"task_types": shown, "agents_for_any_type": listed.any_type_agents})


def _published_tools(state: StateReader, tenant: str, after: str) -> tuple[list[Result], str | None]:
    """Returns the page of published tools that follows the name `after`, and the cursor of the next page."""
    types = catalog.published_types(state, tenant)
    names = published.tool_names(types, _BUILT_IN)
    following = sorted(name for name in names if name > after)
    shown = []
    for name in following[:TOOLS_PAGE]:
        task_type = names[name]
        description = types[task_type].description or f"Run a task of the type {task_type} and return its result."
        if (schema := published.listed_schema(bytes(types[task_type].input_schema))) is not None:
            shown.append({"name": name, "title": task_type, "description": description, "inputSchema": schema})
    return shown, following[TOOLS_PAGE - 1] if len(following) > TOOLS_PAGE else None


def _find_published(state: StateReader, tenant: str, name: str) -> tuple[str, Publication | None]:
    """Returns the task type that has this name or this tool name, and its publication."""
    if published.may_be_generated(name):
        name = published.tool_names(catalog.published_types(state, tenant), _BUILT_IN).get(name, name)
    is_valid = 0 < len(name) <= TASK_TYPE_LENGTH_MAX and "\0" not in name
    return name, catalog.published_type(state, tenant, name) if is_valid else None


def _or_none(value: str | UnsetType) -> str | None:
    return None if value is UNSET else value


class _Tool(NamedTuple):
    run: Callable[[Tools, Any], Awaitable[Result]]
    arguments: type[given.Arguments]
    permission: Permission
    """The permission of the tool's operation. A token without it does not see the tool."""
    hints: Mapping[str, bool]
    description: str


_READS_ONLY: Final = {"readOnlyHint": True, "openWorldHint": False}
_STARTS: Final = {"readOnlyHint": False, "openWorldHint": True}
_STOPS: Final = {"readOnlyHint": False, "destructiveHint": True, "idempotentHint": True, "openWorldHint": False}
_BUILT_IN: Final[Mapping[str, _Tool]] = {
    "run_task": _Tool(
        Tools.run_task, given.TaskArguments, SUBMITS, _STARTS,
        "Run a task on the fleet of agents and return its result. A long task continues in the background.",
    ),
    "submit_task": _Tool(
        Tools.submit_task, given.TaskArguments, SUBMITS, _STARTS,
        "Start a task and return its id at once. Use it when you do not need the result now.",
    ),
    "submit_graph": _Tool(
        Tools.submit_graph, given.GraphArguments, SUBMITS, _STARTS,
        "Start several tasks that may depend on each other, and return their ids. The graph's own id works like a task's.",
    ),
    "get_task": _Tool(
        Tools.get_task, given.GetArguments, LOOKS, _READS_ONLY, "Get a task's status, progress, and result or error."
    ),
    "list_tasks": _Tool(Tools.list_tasks, given.ListArguments, READS, _READS_ONLY, "List tasks, newest first."),
    "explain_task": _Tool(
        Tools.explain_task, given.IdArguments, LOOKS, _READS_ONLY,
        "Explain why a task has not started or has failed, and what would make it run.",
    ),
    "cancel_task": _Tool(
        Tools.cancel_task, given.IdArguments, CANCELS, _STOPS,
        "Cancel a task and all tasks that it started.",
    ),
    "list_task_types": _Tool(
        Tools.list_task_types, given.Arguments, LOOKS, _READS_ONLY,
        "List the task types that agents can run, with their inputs and usual durations.",
    ),
}  # fmt: skip


@cache
def _decoder(arguments: type[given.Arguments]) -> msgspec.json.Decoder[Any]:
    return msgspec.json.Decoder(arguments)


@cache
def _described(name: str) -> Result:
    tool = _BUILT_IN[name]
    schema = given.input_schema(tool.arguments)
    return {"name": name, "description": tool.description, "inputSchema": schema, "annotations": tool.hints}
