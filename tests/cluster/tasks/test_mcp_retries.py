"""Tests which MCP calls without a key join the task of an earlier call."""

import contextlib
import http.client
import json
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from taskquorum import Client
from taskquorum.common import undelivered_keys
from taskquorum.common.undelivered_keys import UndeliveredKeys
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
ADMIN = "0123456789abcdef" * 4


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    cluster = Cluster(1)
    cluster.nodes["node-1"].token = ADMIN
    cluster.nodes["node-1"].environment |= {"TASKQUORUM_SMALL": "1", "TASKQUORUM_ADMIN_TOKEN": ADMIN}
    with cluster:
        yield cluster.leader()


class Orders:
    """Submits tasks through MCP. No agent runs them, so each call stays open until its wait ends."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.task_type = uuid.uuid4().hex

    def send(self, message: dict[str, Any], token: str = ADMIN, query: str = "") -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(self.node.host, self.node.http_port, timeout=30)
        headers = {"Content-Type": "application/json", "MCP-Protocol-Version": "2025-06-18", "Authorization": f"Bearer {token}"}
        connection.request("POST", f"/mcp{query}", json.dumps({"jsonrpc": "2.0"} | message), headers)
        return connection

    def start(self, data: int = 7, token: str = ADMIN, query: str = "?wait_ms=3000") -> http.client.HTTPConnection:
        params = {"name": "run_task", "arguments": {"task_type": self.task_type, "data": data}}
        return self.send({"id": 1, "method": "tools/call", "params": params}, token, query)

    def order(self, data: int = 7, token: str = ADMIN, tenant: str = "default") -> str:
        return result(self.start(data, token=token, query=f"?wait_ms=0&tenant={tenant}"))["structuredContent"]["id"]

    def cancel(self, token: str = ADMIN) -> None:
        with contextlib.closing(self.send({"method": "notifications/cancelled", "params": {"requestId": 1}}, token)) as sent:
            assert sent.getresponse().status == 202

    def only_id(self) -> str:
        (task,) = until(lambda: self.node.call("GET", f"/tasks/distributed?task_type={self.task_type}").body["items"], "a task")
        return task["id"]


def result(connection: http.client.HTTPConnection) -> Any:
    with contextlib.closing(connection):
        return json.load(connection.getresponse())["result"]


def new_token(node: Node) -> str:
    with Client(node.url, token=ADMIN) as client:
        return client.create_token(["submit", "read"], tenant="default")["token"]


def test_only_one_identical_call_of_the_same_token_and_tenant_joins_an_abandoned_call(node: Node) -> None:
    orders = Orders(node)
    with contextlib.closing(orders.start()):
        abandoned = orders.only_id()
    assert abandoned not in (orders.order(token=new_token(node)), orders.order(tenant="other"), orders.order(data=8))
    assert orders.order() == abandoned
    assert orders.order() != abandoned


def test_a_call_that_is_still_waiting_keeps_its_task(node: Node) -> None:
    orders = Orders(node)
    waiting = orders.start()
    first = orders.only_id()
    orders.cancel(new_token(node))
    assert orders.order() != first
    assert result(waiting)["structuredContent"]["id"] == first
    assert orders.order() != first


def test_a_cancelled_call_leaves_its_task_to_the_retry(node: Node) -> None:
    orders = Orders(node)
    waiting = orders.start()
    first = orders.only_id()
    orders.cancel()
    cancelled = result(waiting)
    assert cancelled["isError"] and first not in json.dumps(cancelled)
    assert orders.order() == first


def test_keys_expire_and_one_owner_cannot_displace_the_keys_of_another() -> None:
    now_s = 0.0
    keys = UndeliveredKeys(lambda: now_s)
    keys.keep("quiet", "order", "first")
    keys.keep("quiet", "order", "second")
    for number in range(undelivered_keys.KEYS_MAX):
        keys.keep("busy", "order", str(number))
    assert keys.take("quiet", "order") == "first"
    now_s = undelivered_keys.KEEP_S
    assert keys.take("quiet", "order") is None
