"""Tests that the alerts for failing task types, parked tasks, closed quotas and the webhook fire and clear on a real node."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, ClassVar

import pytest

from tests.support.by_hand import HandAgent, bearer
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ADMIN = "0123456789abcdef" * 4
SUBMIT = "/tasks/distributed"
SETTINGS = """
alert_webhook = "http://127.0.0.1:{port}/hooks/PATHSECRET?key=KEYSECRET"
allow_skip_time = true
[alerts]
task_failures = 3
quota_closed_s = 0.5
webhook_failing_s = 0.5
clear_s = 0
"""


class Receiver(BaseHTTPRequestHandler):
    status = 204
    received: ClassVar[list[tuple[str, str]]] = []

    def do_POST(self) -> None:
        alerts, status = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"], self.status
        if status == 204:
            self.received += [(alert["name"], alert["state"]) for alert in alerts]
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cluster = Cluster(1, settings=SETTINGS.format(port=server.server_port))
        [node] = cluster.nodes.values()
        node.environment |= {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_ALERT_SECRET": "s" * 32, "TASKQUORUM_SMALL": "1"}
        node.token = ADMIN
        with cluster:
            yield node
        server.shutdown()


def summaries(node: Node, token: str = "") -> dict[str, str]:
    return {alert["name"]: alert["summary"] for alert in node.call("GET", "/cluster/status", **bearer(token)).body["alerts"]}


def fires(node: Node, name: str) -> str:
    summary = until(lambda: summaries(node).get(name), f"{name} fires")
    assert f'taskquorum_alert{{name="{name}"}} 1.0'.encode() in node.call("GET", "/metrics").raw
    return summary


def clears(node: Node, name: str) -> None:
    until(lambda: name not in summaries(node), f"{name} clears")


def run(node: Node, agent: HandAgent, task_type: str, *outcomes: str) -> None:
    for outcome in outcomes:
        node.call("POST", SUBMIT, {"task_type": task_type, "tenant": "acme"})
        [attempt] = agent.take()
        if outcome == "cancel":
            agent.report(attempt, "start")
            node.call("POST", f"/tasks/{attempt['task_id']}/cancel")
        if outcome == "complete":
            agent.report(attempt, "complete")
        else:
            agent.report(attempt, "fail", error={"code": "broken", "retryable": False})


@pytest.mark.slow
def test_a_task_type_that_keeps_failing_fires_and_clears(node: Node) -> None:
    agent = HandAgent(node, "failing", ["flaky", "broken"])
    run(node, agent, "flaky", "fail", "fail", "complete", "fail", "fail", "cancel")
    run(node, agent, "broken", "fail", "fail", "fail")
    assert fires(node, "task_failures") == "task types keep failing: 'broken' of tenant 'acme' (3 attempts in a row)"
    until(lambda: ("task_failures", "firing") in Receiver.received, "the webhook receives the alert")
    run(node, agent, "broken", "complete")
    clears(node, "task_failures")


def park(node: Node, task_type: str) -> str:
    """Parks a task by losing three attempts. Each attempt is lost because its agent registers again."""
    task = node.call("POST", SUBMIT, {"task_type": task_type, "tenant": "acme"}).body["id"]
    for number in range(3):
        agent = HandAgent(node, f"{task_type}-{number}", [task_type])
        agent.report(agent.take()[0], "start")
        HandAgent(node, agent.name, ["nothing"])
    assert node.call("GET", f"{SUBMIT}/{task}").body["status"] == "parked"
    return str(task)


def test_a_parked_task_fires_and_clears(node: Node) -> None:
    task = park(node, "poison")
    assert fires(node, "tasks_parked") == "1 parked task needs a manual retry: 'poison' of tenant 'acme'"
    node.call("POST", f"/tasks/{task}/cancel")
    clears(node, "tasks_parked")


def close_quota(node: Node, name: str) -> str:
    assert node.call("PUT", f"/quotas/{name}?tenant=acme", {"concurrency": 5}).status == 201
    task = node.call("POST", SUBMIT, {"task_type": name, "tenant": "acme", "quotas": [name]}).body["id"]
    agent = HandAgent(node, name, [name])
    agent.report(agent.take()[0], "fail", error={"code": "rate_limited", "retry_after_ms": 120_000})
    return str(task)


def skip_past_closures(node: Node) -> None:
    assert node.call("POST", "/cluster/skip-time", {"skip_ms": 121_000}).status == 200


def test_a_quota_that_stays_closed_fires_and_clears(node: Node) -> None:
    node.call("POST", f"/tasks/{close_quota(node, 'provider')}/cancel")
    assert fires(node, "quota_closed") == "quotas have been closed for more than 0.5 s: 'provider' of tenant 'acme'"
    skip_past_closures(node)
    clears(node, "quota_closed")


def test_alerts_hide_names_from_a_token_of_another_tenant(node: Node) -> None:
    agent = HandAgent(node, "secretive", ["secret_type"])
    run(node, agent, "secret_type", "fail", "fail", "fail")
    tasks = [park(node, "secret_poison"), close_quota(node, "secret_quota")]
    names = {"task_failures", "tasks_parked", "quota_closed"}
    assert all("secret" in fires(node, name) for name in names)
    other = node.call("POST", "/tokens", {"scopes": ["read"], "tenant": "other"}).body["token"]
    seen = summaries(node, other)
    assert names <= seen.keys() and not any(word in str(seen) for word in ("secret", "acme"))
    # Metrics have labels for tenants and task types, so a tenant's token cannot read them. Those of alerts still name neither.
    assert node.call("GET", "/metrics", **bearer(other)).status == 403
    alerts = [line for line in node.call("GET", "/metrics").raw.splitlines() if line.startswith(b"taskquorum_alert")]
    assert alerts and not [line for line in alerts if b"secret" in line]
    run(node, agent, "secret_type", "complete")
    for task in tasks:
        node.call("POST", f"/tasks/{task}/cancel")
    skip_past_closures(node)
    for name in names:
        clears(node, name)


@pytest.mark.slow
def test_a_webhook_that_is_gone_fires_and_clears(node: Node) -> None:
    agent = HandAgent(node, "unheard", ["unheard"])
    Receiver.status = 410
    try:
        run(node, agent, "unheard", "fail", "fail", "fail")
        assert "the receiver responds with status 410." in fires(node, "webhook_failing")
        Receiver.received.clear()
    finally:
        Receiver.status = 204
    clears(node, "webhook_failing")
    until(lambda: ("task_failures", "firing") in Receiver.received, "the receiver gets the alert that it has missed")
    assert not [line for line in node.log.read_text().splitlines() if "SECRET" in line and "alert " in line]
    run(node, agent, "unheard", "complete")


@pytest.mark.slow
def test_a_receiver_that_is_gone_is_noticed_without_another_alert() -> None:
    cluster = Cluster(1)
    cluster.configure(SETTINGS.format(port=cluster.take_ports(1)[0]))
    [node] = cluster.nodes.values()
    node.environment |= {"TASKQUORUM_ALERT_SECRET": "s" * 32}
    with cluster:
        summary = fires(node, "webhook_failing")
    assert "the receiver cannot be reached" in summary and "SECRET" not in summary
