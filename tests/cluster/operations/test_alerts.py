"""Tests cluster alerts with real faults: each alert fires, is sent to a webhook, and resolves when the fault ends.

The nodes use short thresholds and windows (`[alerts]` in their configuration). The same cluster is used to check that
docs/reference/metrics.md, the Prometheus rules and the Grafana dashboard match the exported metrics.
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
from taskquorum_server.alerts.rules import NAMES, NATIVE_NAMES
from taskquorum_server.alerts.webhook import signature
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.proxy import DelayProxy
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).resolve().parents[3]
MONITORING = ROOT / "docker" / "monitoring"
SECRET = "of these tests"
WITH_TLS = {"taskquorum_certificate_end_timestamp_seconds"}
"""Metrics that only a node with TLS exports, so the test cluster lacks them."""
SETTINGS = """
alert_webhook = "http://127.0.0.1:{port}/"
snapshot_rate_mib = 1
[alerts]
disk_free = 0
election_failures = 1
election_window_s = 6
assignment_ms = 100
assignment_window_s = 4
inconsistent_s = 1
availability_window_s = 4
clear_s = 1
"""


class Hook(BaseHTTPRequestHandler):
    """A webhook that records (node, name, state) for each alert it receives with a valid signature."""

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
        """Suppresses the request log."""


class Watched:
    """A cluster whose alerts are checked, together with the proxy that can delay traffic between its nodes."""

    def __init__(self, cluster: Cluster, links: DelayProxy) -> None:
        self.cluster = cluster
        self.links = links
        self._fired: set[str] = set()

    def fires(self, name: str, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Calls `meanwhile` repeatedly until a node shows the alert both in its status and in its metrics."""
        gauge = f'taskquorum_alert{{name="{name}"}} 1.0'.encode()

        def shows() -> bool:
            meanwhile()
            return any(name in alerts(node) and gauge in node.call("GET", "/metrics").raw for node in self.cluster.alive)

        until(shows, f"{name} fires")
        self._fired.add(name)

    def is_well(self) -> None:
        """Waits until no node shows an alert, and the webhook has received the beginning and end of each one that fired."""
        until(lambda: not any(alerts(node) for node in self.cluster.nodes.values()), "all alerts are over")
        expected = {(name, state) for name in self._fired for state in ("firing", "resolved")}
        self._fired.clear()
        until(lambda: {(name, state) for _, name, state in Hook.told} >= expected, f"the webhook has received {expected}")


def alerts(node: Node) -> dict[str, Any]:
    """Returns the alerts that a node currently shows, by name."""
    answer = node.try_call("GET", "/cluster/status")
    return {} if answer is None else {alert["name"]: alert for alert in answer.body["alerts"]}


@pytest.fixture(scope="module")
def watched() -> Iterator[Watched]:
    hook, links = ThreadingHTTPServer(("127.0.0.1", 0), Hook), DelayProxy(0)
    threading.Thread(target=hook.serve_forever, daemon=True).start()
    cluster = Cluster(3, raft_address=lambda name, port: f"127.0.0.1:{links.front(port)}", timers=QUICK_ELECTIONS)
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


@pytest.mark.slow
def test_slow_links_make_assignments_late(watched: Watched, serving: Serving) -> None:
    """With a round trip of 160 ms between nodes, assignments exceed the alert threshold of 100 ms although the agent is idle.

    A longer delay would prevent elections, which need two rounds of votes within one election timeout. The task has a concurrency
    limit, so it is assigned by a separate log entry and not as part of the submit.
    """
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


def test_an_alert_fires_while_a_budget_waits_for_an_answer(watched: Watched) -> None:
    """The budgets of two unconfigured tenants ask for a raise, and every node counts both questions, even after a restart.

    Budget names appear only in the log, not in the status. The alert resolves when one raise is granted and the other is denied.
    """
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
    assert "budget 'takeover' of tenant 'red' is exhausted and asks for 15 more of 'tokens'" in leader.log.read_text()
    assert leader.call("POST", "/budgets/takeover/answer?tenant=red", {"raise_by": {"tokens": 15}}).status == 200
    count_everywhere(1)
    assert leader.call("POST", "/budgets/takeover/answer?tenant=blue", {"raise_by": {}}).status == 200
    [granted] = leader.call("GET", "/tasks/distributed?tenant=red").body["items"]
    assert leader.call("POST", f"/tasks/{granted['id']}/cancel", {}).status == 200
    watched.is_well()


@pytest.mark.slow
def test_alerts_fire_for_dead_nodes_and_a_lost_majority(watched: Watched) -> None:
    """One dead node of three puts the failure rate above 10 %. With two dead nodes, elections and requests fail as well."""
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


@pytest.mark.slow
def test_an_alert_fires_for_a_replica_with_damaged_state(watched: Watched) -> None:
    """A node with a corrupt state file stays out of sync until it has fetched a snapshot, which is limited to 1 MiB/s here."""
    leader, victim = watched.cluster.leader(), watched.cluster.follower()
    for number in range(4):
        value = random.Random(number).randbytes(350_000).hex()
        until(lambda path=f"/state/large-{number}", body={"value": value}: leader.call("PUT", path, body).status < 300, "a write")
    # A snapshot flushes the state that is still in memory to the files that are damaged below.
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


# ---- metrics, Prometheus rules and the Grafana dashboard -----------------------------------------


@pytest.fixture(scope="module")
def exported(watched: Watched) -> set[str]:
    """The metric names that a leader exports, including suffixes such as `_bucket`."""
    # Submit a task, and wait for two metrics that are missing at first. The demand is exported only for task types with ready
    # tasks, once the leader's policy is loaded. The number of tasks by status is exported once the alert monitor has counted this
    # task.
    watched.cluster.leader().call("POST", "/tasks/distributed", {"task_type": "counted_as_demand"})

    def scraped() -> str | None:
        text = watched.cluster.leader().call("GET", "/metrics").raw.decode()
        awaited = ('taskquorum_demand_tasks{task_type="counted_as_demand"}', 'taskquorum_tasks{status="ready"}')
        return text if all(sample in text for sample in awaited) else None

    text = until(scraped, "the leader exports the demand and the tasks by status", 90)
    return WITH_TLS | {name for name in re.findall(r"^(\w+)[{ ]", text, re.MULTILINE) if not name.endswith("_created")}


def test_the_metrics_page_lists_exactly_the_exported_metrics(exported: set[str]) -> None:
    histograms = {name.removesuffix("_bucket") for name in exported if name.endswith("_bucket")}
    parts = {name + suffix for name in histograms for suffix in ("_bucket", "_count", "_sum")}
    there = {name for name in exported - parts | histograms if name.startswith("taskquorum_")}
    page = set(re.findall(r"\btaskquorum_\w+", (ROOT / "docs" / "reference" / "metrics.md").read_text()))
    assert page - parts == there


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is missing (Debian's package prometheus)")
def test_metric_names_follow_the_prometheus_conventions(watched: Watched) -> None:
    text = watched.cluster.leader().call("GET", "/metrics").raw.decode()
    linted = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
    assert linted.returncode == 0, linted.stdout + linted.stderr
    families = re.findall(r"^# TYPE (taskquorum_\w+?)(?:_total)? ", text, re.MULTILINE)
    assert [name for name in families if re.search("_(bytes|seconds)_(?!per_second$)", name)] == []
    values = dict(re.findall(r"^(\w+) (\S+)$", text, re.MULTILINE))
    assert values["taskquorum_net_sent_bytes_total"] != "0.0"


def expressions() -> list[str]:
    """Returns the PromQL expressions of the Grafana dashboard, with its variables replaced by values."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    shown = [target["expr"] for panel in panels for target in panel["targets"]]
    return [text.replace("$__rate_interval", "1m").replace("$job", ".*") for text in shown]


def test_rules_and_dashboard_name_metrics_that_exist(exported: set[str]) -> None:
    rules = "\n".join(line for line in (MONITORING / "rules.yaml").read_text().splitlines() if "#" not in line)
    for text in (rules, *expressions()):
        named = set(re.findall(r"\b(?:taskquorum|process)_\w+", text))
        assert named and named <= exported, text


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is missing (Debian's package prometheus)")
@pytest.mark.slow
def test_promtool_accepts_the_rules_and_dashboard_expressions(tmp_path: Path) -> None:
    recorded = [{"record": f"panel:{at}", "expr": text} for at, text in enumerate(expressions())]
    dashboard = tmp_path / "dashboard.yaml"
    dashboard.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": recorded}]}))
    for command in (["test", "rules", str(MONITORING / "rules.test.yaml")], ["check", "rules", str(dashboard)]):
        done = subprocess.run(["promtool", *command], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
    named = set(re.findall(r"- alert: (\w+)", (MONITORING / "rules.yaml").read_text()))
    assert named == {*NAMES, *NATIVE_NAMES, "no_majority"}


@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is missing (Debian's package prometheus)")
@pytest.mark.parametrize("up", ["1x120 stale", "1x120 0x1000"], ids=["targets vanish", "targets are down"])
def test_the_panels_show_a_total_outage_for_as_long_as_it_lasts(tmp_path: Path, up: str) -> None:
    (outage,) = [text for text in expressions() if "last_served_seconds" in text]
    series = {"up": up, "taskquorum_has_leader": "1x120 stale", "taskquorum_applied_index": "50x120 stale"}
    expected = [(outage, "5m", []), (outage, "15m", [300]), (outage, "90m", [4800]), ("max(taskquorum:serving)", "90m", [0])]
    test = {
        "interval": "5s",
        "input_series": [{"series": f'{name}{{job="taskquorum"}}', "values": values} for name, values in series.items()],
        "promql_expr_test": [
            {"expr": text, "eval_time": at, "exp_samples": [{"labels": "{}", "value": value} for value in values]}
            for text, at, values in expected
        ],
    }
    path = tmp_path / "test.yaml"
    path.write_text(json.dumps({"rule_files": [str(MONITORING / "rules.yaml")], "evaluation_interval": "15s", "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", str(path)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
