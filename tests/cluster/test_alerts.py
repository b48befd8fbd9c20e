"""The alerts of a whole cluster fired by real faults on a small one, shown, told to a webhook, and over once the fault is.

Thresholds and windows are short here ([alerts] in the nodes' configuration file). What monitoring reads of a node is compared
with this cluster too: the page docs/metrics.md, the rules and the dashboard.
"""

import json
import random
import re
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

import pytest

from taskquorum import Agent, Client, Task
from taskquorum_server.alerts.rules import NAMES, NODE_TWIN
from taskquorum_server.alerts.webhook import signature
from testkit.cluster import Cluster, Node, until
from testkit.proxy import DelayProxy

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).resolve().parents[2]
MONITORING = ROOT / "docker" / "monitoring"
SECRET = "of these tests"
FIRED = {"assignment_latency", "node_failures", "availability", "election_failures", "state_inconsistent", "budget_questions"}
WITH_TLS = {"taskquorum_certificate_end_seconds"}
"""Metrics that this cluster does not export."""
SETTINGS = """
alert_webhook = "http://127.0.0.1:{port}/"
snapshot_rate_mib = 1
[alerts]
election_failures = 1
election_window_s = 6
assignment_ms = 100
assignment_window_s = 4
inconsistent_s = 1
availability_window_s = 4
clear_s = 1
"""


class Hook(BaseHTTPRequestHandler):
    """Keeps (node, name, state) of every alert it is told, if the signature is right."""

    told: ClassVar[list[tuple[str, str, str]]] = []

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        signed = self.headers["Taskquorum-Signature"]
        right = signed == signature(SECRET, int(signed[2:].partition(",")[0]), body)
        if right:
            message = json.loads(body)
            self.told += [(message["node_id"], alert["name"], alert["state"]) for alert in message["alerts"]]
        self.send_response(204 if right else 401)
        self.end_headers()

    def log_message(self, format: str, *arguments: Any) -> None:
        """Nothing."""


class Watched:
    """The cluster, and the links between its nodes."""

    def __init__(self, cluster: Cluster, links: DelayProxy) -> None:
        self.cluster = cluster
        self.links = links

    def fires(self, name: str, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Does something again and again until a node shows the alert, in its status and as a metric."""

        def shows() -> Node | None:
            meanwhile()
            return next((node for node in self.cluster.alive if name in alerts(node)), None)

        node = until(shows, f"{name} fires")
        assert f'taskquorum_alert{{name="{name}"}} 1.0' in node.call("GET", "/metrics").raw.decode()

    def is_well(self) -> None:
        """Waits until no node shows an alert."""
        until(lambda: not any(alerts(node) for node in self.cluster.nodes.values()), "all alerts are over")


def alerts(node: Node) -> dict[str, Any]:
    """By name what a node shows."""
    answer = node.try_call("GET", "/cluster/status")
    return {} if answer is None else {alert["name"]: alert for alert in answer.body["alerts"]}


@pytest.fixture(scope="module")
def watched() -> Iterator[Watched]:
    hook, links = ThreadingHTTPServer(("127.0.0.1", 0), Hook), DelayProxy(0)
    threading.Thread(target=hook.serve_forever, daemon=True).start()
    cluster = Cluster(3, raft_address=lambda name, port: f"127.0.0.1:{links.front(port)}")
    cluster.configure(SETTINGS.format(port=hook.server_port))
    for node in cluster.nodes.values():
        node.environment["TASKQUORUM_ALERT_SECRET"] = SECRET
    try:
        with cluster:
            yield Watched(cluster, links)
    finally:
        links.close()
        hook.shutdown()
        hook.server_close()


Serving = Callable[[Agent], AbstractContextManager[None]]


def test_slow_links_make_assignments_late(watched: Watched, serving: Serving) -> None:
    """An agent has room, but a majority is 160 ms away and back → assignments take longer than 100 ms. (Were it further, a leader
    could hardly be elected: votes are asked for twice within an election timeout. What has a limit is assigned by a decision of
    its own, not with the submit.)"""
    servers = [node.url for node in watched.cluster.nodes.values()]
    agent = Agent(servers, slots=4)
    agent.add("wait", lambda context, data: None)
    task = Task("wait", concurrency={"key": "far", "max": 4})
    with serving(agent), Client(servers) as client:
        client.submit(task, wait=True)
        watched.links.delay_s = 0.08
        try:
            watched.fires("assignment_latency", lambda: client.submit(task, wait=True))
        finally:
            watched.links.delay_s = 0
    watched.is_well()


def test_a_budget_waits_for_an_answer(watched: Watched) -> None:
    """Budgets of two tenants without a document ask → every node counts both, also after a restart, and names them in its log
    alone; one is granted, the other refused → the alert is over."""
    leader, follower = watched.cluster.leader(), watched.cluster.follower()

    def count_everywhere(count: int) -> None:
        for node in watched.cluster.nodes.values():
            until(lambda node=node: alerts(node).get("budget_questions", {}).get("value") == count, f"{node.name} counts {count}")

    for tenant in ("red", "blue"):
        budget = {"limits": {"tokens": 10}, "when_exhausted": "ask"}
        assert leader.call("PUT", f"/budgets/takeover?tenant={tenant}", budget).status == 201
        task = {"task_type": "none", "tenant": tenant, "budget": "takeover", "cost_estimate": {"tokens": 25}}
        assert leader.call("POST", "/tasks/distributed", task).status < 300
    watched.fires("budget_questions")
    count_everywhere(2)
    follower.kill()
    watched.cluster.restart(follower)
    count_everywhere(2)
    assert "takeover" not in leader.call("GET", "/cluster/status").raw.decode()
    assert "budget 'takeover' of tenant 'red' asks for 15 more of 'tokens'" in leader.log.read_text()
    assert leader.call("POST", "/budgets/takeover/answer?tenant=red", {"raise_by": {"tokens": 15}}).status == 200
    count_everywhere(1)
    assert leader.call("POST", "/budgets/takeover/answer?tenant=blue", {"raise_by": {}}).status == 200
    [granted] = leader.call("GET", "/tasks/distributed?tenant=red").body["items"]
    assert leader.call("POST", f"/tasks/{granted['id']}/cancel", {}).status == 200
    watched.is_well()


def test_dead_nodes_and_a_lost_majority(watched: Watched) -> None:
    """One of three nodes dies → the failure rate is above 10 %; a second → no leader can be elected, and requests fail."""
    first, second = [node for node in watched.cluster.nodes.values() if node is not watched.cluster.leader()]
    survivor = watched.cluster.leader()
    first.kill()
    watched.fires("node_failures")
    second.kill()
    watched.fires("availability", lambda: survivor.call("GET", "/tasks/distributed"))
    watched.fires("election_failures")
    for node in (first, second):
        node.start()
    watched.cluster.wait_ready()
    watched.is_well()


def test_a_replica_with_damaged_state(watched: Watched) -> None:
    """A byte of a node's state is wrong on its disk → the node is apart until it has all from the others, at 1 MiB a second."""
    leader, victim = watched.cluster.leader(), watched.cluster.follower()
    for number in range(4):
        value = random.Random(number).randbytes(350_000).hex()
        until(lambda path=f"/state/large-{number}", body={"value": value}: leader.call("PUT", path, body).status < 300, "a write")
    # Whatever is only in its memory is written.
    assert victim.call("POST", "/cluster/snapshot", {}).status == 200
    tables = (watched.cluster.directory / victim.name).glob("state-*/*.sst")
    largest = max(tables, key=lambda path: path.stat().st_size)
    with largest.open("r+b") as file:
        file.seek(largest.stat().st_size // 2)
        file.write(b"damaged!")
    victim.try_call("POST", "/cluster/verify", {"timeout_ms": 1_000})
    watched.fires("state_inconsistent")
    watched.cluster.wait_ready(victim)
    watched.is_well()


def test_the_webhook_was_told_of_every_beginning_and_end(watched: Watched) -> None:
    for state in ("firing", "resolved"):
        until(lambda state=state: {name for _, name, how in Hook.told if how == state} >= FIRED, f"all are told as {state}")


# ---- what monitoring reads -----------------------------------------------------------------------


@pytest.fixture(scope="module")
def exported(watched: Watched) -> set[str]:
    """The names that a leader exports, with their suffixes."""
    text = watched.cluster.leader().call("GET", "/metrics").raw.decode()
    return WITH_TLS | {name for name in re.findall(r"^(\w+)[{ ]", text, re.MULTILINE) if not name.endswith("_created")}


def test_the_page_names_every_metric_and_no_other(exported: set[str]) -> None:
    histograms = {name.removesuffix("_bucket") for name in exported if name.endswith("_bucket")}
    parts = {name + suffix for name in histograms for suffix in ("_bucket", "_count", "_sum")}
    there = {name for name in exported - parts | histograms if name.startswith("taskquorum_")}
    page = set(re.findall(r"\btaskquorum_\w+", (ROOT / "docs" / "metrics.md").read_text()))
    assert page - parts == there


def expressions() -> list[str]:
    """Those of the rules and of the dashboard, whose variables get values."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    shown = [target["expr"] for panel in panels for target in panel["targets"]]
    return [text.replace("$__rate_interval", "1m").replace("$job", ".*") for text in shown]


def test_rules_and_dashboard_name_metrics_that_exist(exported: set[str]) -> None:
    rules = "\n".join(line for line in (MONITORING / "rules.yaml").read_text().splitlines() if "#" not in line)
    for text in (rules, *expressions()):
        named = set(re.findall(r"\b(?:taskquorum|process)_\w+", text))
        assert named and named <= exported, text


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is missing (Debian's package prometheus)")
def test_prometheus_takes_rules_and_expressions(tmp_path: Path) -> None:
    recorded = [{"record": f"panel:{at}", "expr": text} for at, text in enumerate(expressions())]
    dashboard = tmp_path / "dashboard.yaml"
    dashboard.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": recorded}]}))
    for command in (["test", "rules", str(MONITORING / "rules.test.yaml")], ["check", "rules", str(dashboard)]):
        done = subprocess.run(["promtool", *command], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
    named = set(re.findall(r"- alert: (\w+)", (MONITORING / "rules.yaml").read_text()))
    assert named == {*NAMES, NODE_TWIN, "no_majority"}
