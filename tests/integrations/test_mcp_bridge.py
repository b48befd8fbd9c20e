"""Tests `taskquorum mcp` line by line, against a real node."""

import contextlib
import http.server
import json
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

from tests.integrations.mcp_support import FORMS, TIMEOUT_S, HttpClient, StdioClient, running_cluster, validate
from tests.support.cluster import Node
from tests.support.ports import held_ports
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
ADMIN = "0123456789abcdef" * 4


@pytest.fixture(scope="module")
def node(only_loopback: None) -> Iterator[Node]:
    with running_cluster(admin_token=ADMIN) as cluster:
        yield cluster.alive[0]


@contextlib.contextmanager
def losing_responses(node: Node, status: int | None) -> Iterator[tuple[str, list[Any]]]:
    """Runs a proxy that passes each request on, and then hangs up or responds with `status`. Yields its URL and the responses."""
    lost: list[Any] = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            try:
                with urllib.request.urlopen(urllib.request.Request(node.url + self.path, body, dict(self.headers))) as response:
                    lost.append(json.load(response))
            except urllib.error.HTTPError as refusal:
                # The first request only learns the cluster's id.
                self.relay(refusal)
                return
            if status is not None:
                self.send_error(status)

        def relay(self, refusal):
            with refusal:
                self.send_response(refusal.code)
                self.send_header("Content-Type", refusal.headers["Content-Type"])
                self.end_headers()
                self.wfile.write(refusal.read())

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", lost
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("status", "tool", "arguments"),
    [
        (None, "shorten", {"text": "no key"}),
        (502, "submit_graph", {"tasks": [{"name": "a", "task_type": "echo"}]}),
    ],
)
def test_a_retried_call_without_a_key_starts_one_task(node: Node, status: int | None, tool: str, arguments: Any) -> None:
    with (
        held_ports(1) as (closed,),
        losing_responses(node, status) as (proxy, lost),
        StdioClient(f"http://127.0.0.1:{closed},{proxy},{node.url}", token=ADMIN) as bridge,
    ):
        retried, repeated = (bridge.request("tools/call", name=tool, arguments=arguments)["result"] for _ in range(2))
    assert [response["result"]["structuredContent"]["id"] for response in lost] == [retried["structuredContent"]["id"]]
    assert repeated["structuredContent"]["id"] != retried["structuredContent"]["id"]


def test_odd_lines_get_an_error_and_the_bridge_continues(node: Node) -> None:
    with StdioClient(node.url, token=ADMIN) as bridge:
        for line, code in [
            (b"hello\n", -32700),
            (b'"\xff"\n', -32700),
            (b"[" * 100_000 + b"\n", -32700),
            (b"[]\n", -32600),
            (b'{"jsonrpc":"2.0","id":[],"method":"ping"}\n', -32600),
            (b'{"jsonrpc":"2.0","id":1}\n', -32600),
            (b'{"jsonrpc":"2.0","id":1,"method":"a\\r\\nb: \\u00e4"}\n', -32601),
            (b"x" * (17 << 20) + b"\n", -32600),
        ]:
            bridge.write(line)
            assert bridge.read()["error"]["code"] == code, line[:50]
        large = bridge.request("tools/call", name="run_task", arguments={"task_type": "echo", "data": "x" * (2 << 20)})
        assert "at most 1048576 bytes" in large["error"]["message"]

        # The last request has a byte order mark and no line break, and the input ends before its response.
        bridge.write(b'\r\n{"jsonrpc":"2.0","method":"notifications/initialized"}\r\n{"jsonrpc":"2.0","id":9,"result":{}}\n')
        call = {"jsonrpc": "2.0", "id": "last", "method": "tools/call", "params": {"name": "shorten", "arguments": {"text": "ä"}}}
        bridge.write(json.dumps(call, ensure_ascii=False).encode("utf-8-sig"))
        bridge.process.stdin.close()
        assert bridge.read()["result"]["structuredContent"]["result"] == "ä"
        assert bridge.process.wait(TIMEOUT_S) == 0


def test_calls_overlap_and_a_cancelled_call_leaves_its_task(node: Node) -> None:
    mcp = HttpClient(node, query="?tenant=elsewhere")
    with StdioClient(node.url, "--tenant", "elsewhere", token=ADMIN) as bridge:
        waiting = bridge.start("tools/call", name="run_task", arguments={"task_type": "hold"})
        (task,) = until(lambda: mcp.use("list_tasks")["tasks"], "the task exists", TIMEOUT_S)
        bridge.write({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": waiting}})
        assert bridge.request("tools/list")["result"]["tools"]
        node.call("POST", f"/tasks/{task['id']}/signals/go", 1)
        assert mcp.finished(task["id"])["result"] == 1
        assert bridge.request("ping")["result"] == {}


def test_a_repeated_call_joins_the_task_of_a_cancelled_call(node: Node) -> None:
    mcp = HttpClient(node, query="?tenant=retrying")
    with StdioClient(node.url, "--tenant", "retrying", token=ADMIN) as bridge:
        call = {"name": "run_task", "arguments": {"task_type": "hold"}}
        waiting = bridge.start("tools/call", **call)
        (task,) = until(lambda: mcp.use("list_tasks")["tasks"], "the task exists", TIMEOUT_S)
        bridge.write({"jsonrpc": "2.0", "method": "notifications/cancelled", "params": {"requestId": waiting}})
        node.call("POST", f"/tasks/{task['id']}/signals/go", 1)
        assert bridge.request("tools/call", **call)["result"]["structuredContent"]["id"] == task["id"]


def test_a_missing_token_is_explained(node: Node) -> None:
    with StdioClient(node.url) as bridge:
        assert "TASKQUORUM_TOKEN" in bridge.initialize({})["error"]["message"]


def fill_in(bridge: StdioClient, form: Any, **result: Any) -> None:
    validate("2025-06-18", "ElicitRequest", form)
    bridge.write({"jsonrpc": "2.0", "id": form["id"], "result": result})


def test_a_legacy_client_can_correct_and_decline_a_form(node: Node) -> None:
    with StdioClient(node.url, token=ADMIN) as bridge:
        bridge.initialize(FORMS)
        bridge.start("tools/call", name="run_task", arguments={"task_type": "ask", "data": [{"type": "array"}, None]})
        fill_in(bridge, bridge.read(), action="accept", content={"answer": "[1"})
        again = bridge.read()
        assert "was not accepted" in again["params"]["message"]
        fill_in(bridge, again, action="accept", content={"answer": "[1]"})
        fill_in(bridge, bridge.read(), action="decline")
        result = bridge.read()["result"]
    validate("2025-06-18", "CallToolResult", result)
    assert [question["prompt"] for question in result["structuredContent"]["questions"]] == ["Question 2?"]


def test_a_form_outlives_the_call_that_opened_it(node: Node) -> None:
    mcp = HttpClient(node)
    task_id = mcp.use("run_task", task_type="ask", data=[{"type": "boolean"}])["id"]
    with StdioClient(node.url, "--wait", "0", token=ADMIN) as bridge:
        bridge.initialize(FORMS)
        bridge.start("tools/call", name="get_task", arguments={"id": task_id})
        form, response = bridge.read(), bridge.read()
        assert response["result"]["structuredContent"]["questions"]
        # The next message is the response, so the open form is not sent a second time.
        assert bridge.request("tools/call", name="get_task", arguments={"id": task_id})["result"]["isError"] is False
        fill_in(bridge, form, action="accept", content={"answer": True})
        assert mcp.finished(task_id)["result"] == [True]
