"""What the MCP tests share: an agent, and clients that check every response against the protocol's published schemas."""

import asyncio
import contextlib
import http.client
import itertools
import json
import queue
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any

import jsonschema

from taskquorum import Agent, Context, Task
from taskquorum.common.process import child_environment
from tests.support.checkout import ROOT
from tests.support.cluster import QUICK_ELECTIONS, Answer, Cluster, Node
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until

CURRENT = "2026-07-28"
VERSIONS = [CURRENT, "2025-11-25", "2025-06-18"]
TASKS = "io.modelcontextprotocol/tasks"
FORMS = {"elicitation": {}}
FOLLOWS_TASKS = {"extensions": {TASKS: {}}}
SCHEMAS = ROOT.parent / "shared" / "data" / "mcp"
"""The folder with `schema-VERSION.json` from the MCP specification. Without it, responses are not checked against them."""
TIMEOUT_S = 90

_RESULTS = {
    "initialize": "InitializeResult",
    "server/discover": "DiscoverResult",
    "tools/list": "ListToolsResult",
    "tools/call": "CallToolResult",
}
_ERRORS = {
    -32020: "HeaderMismatchError",
    -32021: "MissingRequiredClientCapabilityError",
    -32022: "UnsupportedProtocolVersionError",
}


# ---- the agent ----


@dataclass
class Article:
    text: str
    words: int = 2


def example_agent(servers: str, **options: Any) -> Agent:
    agent = Agent(servers, slots=16, drain_grace_s=0, **options)

    @agent.task
    async def echo(ctx: Context, data: Any) -> Any:
        ctx.log("echoing")
        return data

    @agent.task(publish=True)
    async def shorten(ctx: Context, article: Article) -> str:
        """Shorten a text to its first words."""
        return " ".join(article.text.split()[: article.words])

    @agent.task(publish=True)
    async def total(ctx: Context, articles: list[Article]) -> int:
        """Add up the words of several articles."""
        return sum(article.words for article in articles)

    @agent.task
    async def broken(ctx: Context, data: Any) -> None:
        raise ValueError("the disk is full")

    @agent.task
    async def hold(ctx: Context, data: Any) -> Any:
        return await ctx.wait_for_signal("go")

    @agent.task
    async def ask(ctx: Context, schemas: list[Any]) -> list[Any]:
        return [await ctx.ask(f"Question {number}?", schema=schema) for number, schema in enumerate(schemas, 1)]

    @agent.task
    async def delegate(ctx: Context, depth: int) -> Any:
        return await ctx.call(Task("delegate", depth - 1) if depth else Task("ask", [{"type": "boolean"}]))

    @agent.task
    async def repeat(ctx: Context, times: int) -> str:
        return await asyncio.to_thread(lambda: "ä€😀" * times)

    @agent.task
    async def draw(ctx: Context, data: Any) -> Any:
        return {"picture": await ctx.upload_blob(b"not really a picture")}

    return agent


@contextlib.contextmanager
def running_cluster(nodes: int = 1, admin_token: str = "") -> Iterator[Cluster]:
    """Starts a cluster and the example agent, and waits until the agent has published its task types."""
    cluster = Cluster(nodes, timers=QUICK_ELECTIONS)
    for node in cluster.nodes.values():
        node.token = admin_token
        node.environment |= {"TASKQUORUM_SMALL": "1"} | ({"TASKQUORUM_ADMIN_TOKEN": admin_token} if admin_token else {})
    with cluster, agent_in_thread(example_agent(cluster.servers, token=admin_token or None)):

        def knows_addresses(node):
            return all(one["http_address"] for one in node.call("GET", "/cluster/status").body["nodes"])

        def published() -> int:
            return sum(one["published"] for one in cluster.alive[0].call("GET", "/task-types").body.get("items", ()))

        until(lambda: published() == 2, "the agent has published its task types", TIMEOUT_S)
        # A follower can forward a request only after the leader's first status report, which can take a second.
        until(lambda: all(map(knows_addresses, cluster.alive)), "the nodes know each other's HTTP addresses", TIMEOUT_S)
        yield cluster


# ---- the schemas ----


@cache
def _validator(version: str, name: str) -> Any:
    schema = json.loads((SCHEMAS / f"schema-{version}.json").read_bytes())
    reference = f"#/{'$defs' if '$defs' in schema else 'definitions'}/{name}"
    return jsonschema.validators.validator_for(schema)({**schema, "$ref": reference})


def validate(version: str, name: str, value: Any) -> None:
    """Checks a value against one definition in the schema of a protocol version."""
    if SCHEMAS.exists():
        _validator(version, name).validate(value)


def check_response(version: str, method: str, response: dict[str, Any]) -> None:
    """Checks a JSON-RPC response, including the core messages that the tasks extension embeds."""
    if "id" not in response:
        version = max(version, "2025-11-25")  # The oldest schema has no form for an error without an id.
    validate(version, "JSONRPCMessage", response)
    if "error" in response:
        if (name := _ERRORS.get(response["error"]["code"])) is not None:
            validate(CURRENT, name, response)
        return
    result = response["result"]
    special = {"input_required": "InputRequiredResult", "task": "Result"}.get(result.get("resultType"))
    validate(version, special or _RESULTS.get(method, "Result"), result)
    for request in result.get("inputRequests", {}).values():
        validate(version, "ElicitRequest", request)
    if "result" in result:
        validate(version, "CallToolResult", result["result"])
    if "structuredContent" in result:
        assert json.loads(result["content"][0]["text"]) == result["structuredContent"]
    for tool in result.get("tools", ()):
        jsonschema.Draft202012Validator.check_schema(tool["inputSchema"])


# ---- the clients ----


class HttpClient:
    """Sends MCP requests to one node, each on a new connection."""

    def __init__(self, node: Node, version: str = CURRENT, capabilities: Any = None, token: str = "", query: str = "") -> None:
        self.node, self.version, self.capabilities, self.query = node, version, capabilities or {}, query
        self.token = token or node.token

    def post(self, body: Any, headers: dict[str, str | None], method: str = "POST") -> Answer:
        """Sends a body without checking anything. A header whose value is None is left out."""
        sent = {"Content-Type": "application/json", "Authorization": f"Bearer {self.token}" if self.token else None} | headers
        raw = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        with contextlib.closing(http.client.HTTPConnection(self.node.host, self.node.http_port, timeout=TIMEOUT_S)) as connection:
            connection.request(method, f"/mcp{self.query}", raw, {name: value for name, value in sent.items() if value})
            response = connection.getresponse()
            return Answer(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())

    def send(self, method: str, params: Any = None, headers: dict[str, str | None] | None = None) -> Answer:
        params, usual = dict(params or {}), {"MCP-Protocol-Version": self.version}
        if self.version not in VERSIONS[1:]:
            meta = {"protocolVersion": self.version, "clientCapabilities": self.capabilities}
            params.setdefault("_meta", {f"io.modelcontextprotocol/{name}": value for name, value in meta.items()})
            usual |= {"Mcp-Method": method, "Mcp-Name": params.get("name") or params.get("taskId")}
        answer = self.post({"jsonrpc": "2.0", "id": 7, "method": method, "params": params}, usual | (headers or {}))
        assert "mcp-session-id" not in answer.headers
        if answer.headers["content-type"] == "application/json":
            assert answer.body["id"] == 7
            check_response(self.version if self.version in VERSIONS else CURRENT, method, answer.body)
        return answer

    def result(self, method: str, **params: Any) -> Any:
        answer = self.send(method, params)
        assert answer.status == 200 and "result" in answer.body, answer.body
        return answer.body["result"]

    def tools(self) -> dict[str, Any]:
        return {tool["name"]: tool for tool in self.result("tools/list")["tools"]}

    def call(self, tool: str, arguments: Any = None, **params: Any) -> Any:
        return self.result("tools/call", name=tool, arguments=arguments or {}, **params)

    def use(self, tool: str, /, **arguments: Any) -> Any:
        """Calls a tool that must succeed, and returns its structured content."""
        result = self.call(tool, arguments)
        assert result["isError"] is False, result
        return result["structuredContent"]

    def error(self, tool: str, /, **arguments: Any) -> Any:
        """Calls a tool that must report an error, and returns that error."""
        result = self.call(tool, arguments)
        assert result["isError"] is True, result
        return result["structuredContent"]["error"]

    def finished(self, task_id: str) -> Any:
        return until(
            lambda: "message" not in (task := self.use("get_task", id=task_id, wait_s=30)) and task, "a result", TIMEOUT_S
        )


class StdioClient:
    """Runs `taskquorum mcp` and exchanges lines with it. Use it as a context manager."""

    def __init__(self, servers: str, *options: str, token: str = "") -> None:
        environment = child_environment() | {"TASKQUORUM_SERVER": servers, "TASKQUORUM_TOKEN": token}
        command = [sys.executable, "-m", "taskquorum", "mcp", *options]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment)
        self._lines: queue.Queue[bytes] = queue.Queue()
        self._reader = threading.Thread(target=lambda: [self._lines.put(line) for line in self.process.stdout])
        self._reader.start()
        self._ids = itertools.count(1)

    def __enter__(self) -> StdioClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self._reader.join(TIMEOUT_S)
        self.process.__exit__(None, None, None)

    def write(self, message: Any) -> None:
        self.process.stdin.write(message if isinstance(message, bytes) else json.dumps(message).encode() + b"\n")
        self.process.stdin.flush()

    def read(self) -> Any:
        message = json.loads(self._lines.get(timeout=TIMEOUT_S))
        validate("2025-06-18" if "id" in message else "2025-11-25", "JSONRPCMessage", message)
        return message

    def start(self, method: str, **params: Any) -> int:
        self.write({"jsonrpc": "2.0", "id": (request_id := next(self._ids)), "method": method, "params": params})
        return request_id

    def request(self, method: str, **params: Any) -> Any:
        request_id, response = self.start(method, **params), self.read()
        assert response["id"] == request_id, response
        check_response("2025-06-18", method, response)
        return response

    def initialize(self, capabilities: Any) -> Any:
        client = {"name": "test", "version": "1"}
        return self.request("initialize", protocolVersion="2025-06-18", capabilities=capabilities, clientInfo=client)
