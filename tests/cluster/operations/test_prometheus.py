"""Tests the shipped alert rules and dashboard panels from outside, with a real Prometheus, real nodes and real faults.

Most tests shorten the rules' windows and delays (`SHORT_TIMES`), but none changes a threshold.
"""

import contextlib
import random
import shutil
import signal
import time

import pytest

from taskquorum import Agent, Client, Task
from tests.support.cluster import LONG_TIMERS, QUICK_ELECTIONS, Cluster
from tests.support.prometheus import SHORT_TIMES, Prometheus
from tests.support.proxy import CutProxy, DelayProxy
from tests.support.waiting import until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.skipif(shutil.which("prometheus") is None, reason="prometheus is missing (Debian installs it with promtool)"),
]

WATCHED = {"election_failures", "assignment_latency", "node_failures", "state_inconsistent", "availability", "no_majority"}
"""Other alerts, such as `disk_full`, depend on the machine that runs the tests."""
WINDOW_S = 15
"""The length of the rules' five minutes in `SHORT_TIMES`."""
LEADERLESS = "Longest time without a leader"
LATENCY = "Assignment latency while an agent is free"


@contextlib.contextmanager
def monitored(times=SHORT_TIMES, **options):
    """Starts three nodes and a Prometheus that scrapes them."""
    cluster = Cluster(3, **options)
    for node in cluster.nodes.values():
        node.environment["TASKQUORUM_SMALL"] = "1"
    # Prometheus starts first, as it may in a new installation.
    with contextlib.ExitStack() as stack:
        stack.callback(cluster.stop)
        prometheus = stack.enter_context(Prometheus(cluster, times))
        cluster.start()
        prometheus.wait_scraped()
        wait_clear(prometheus)
        yield cluster, prometheus


@pytest.fixture(scope="module")
def links():
    with contextlib.closing(CutProxy()) as proxy:
        yield proxy


@pytest.fixture(scope="module")
def installation(links):
    """A cluster and its Prometheus. Each test leaves them without alerts."""
    with monitored(raft_address=links.address, settings="[alerts]\nclear_s = 1\n") as pair:
        yield pair


def names(alerts):
    return {alert["alertname"] for alert in alerts} & WATCHED


def wait_firing(prometheus, expected, meanwhile=lambda: None):
    def is_firing():
        meanwhile()
        return names(prometheus.firing()) >= expected

    until(is_firing, f"{sorted(expected)} fire")


def wait_clear(prometheus):
    until(lambda: not names(prometheus.firing()), "all alerts clear", 60)


def wait_shown(prometheus, title, expected, scale=1, **options):
    """Waits until the panel's values, multiplied by `scale`, include the expected ones."""

    def shown():
        values = prometheus.panel(title, **options)
        return {legend: scale * values[legend] for legend in expected if legend in values}

    try:
        until(lambda: shown() == expected, title)
    except TimeoutError:
        pytest.fail(f"the panel {title!r} shows {shown()}, expected {expected}")


def instance(node):
    return f"{node.host}:{node.http_port}"


def write(node):
    assert node.call("PUT", "/state/key", {"value": 1}).status < 300


def own_alerts(node):
    return {alert["name"]: alert for alert in node.call("GET", "/cluster/status").body["alerts"] if alert["name"] in WATCHED}


@pytest.mark.slow
def test_a_backlog_and_a_drain_fire_nothing_and_the_panels_show_the_load(installation, serving):
    cluster, prometheus = installation
    since = time.time()
    servers = [node.url for node in cluster.nodes.values()]
    agent = Agent(servers, slots=4)
    agent.add("ping", lambda context, data: None)
    with Client(servers) as client:
        for _ in range(100):
            client.submit(Task("ping"))
    wait_shown(prometheus, "Unfinished tasks", {"ready": 100})

    drained = cluster.leader()
    assert drained.call("POST", f"/cluster/nodes/{drained.name}/drain", {}).status < 300
    wait_shown(prometheus, "Nodes by status", {"healthy": 2, "drained": 1})
    prometheus.evaluate_for(4)
    assert drained.call("DELETE", f"/cluster/nodes/{drained.name}/drain").status < 300

    with serving(agent):
        wait_shown(prometheus, "Slots and waiting tasks", {"slots": 4, "taken": 0, "ready tasks": 0})
        # Prometheus extrapolates a rate by up to one scrape at each end.
        wait_shown(prometheus, "Finished tasks", {"completed": pytest.approx(100, rel=0.15)}, scale=60)
        wait_shown(prometheus, "Assignments", {"committed": pytest.approx(100, rel=0.15)}, scale=60)
        until(lambda: "ready" not in prometheus.panel("Unfinished tasks"), "the backlog is gone")
    prometheus.evaluate_for(2)
    assert names(prometheus.fired(since)) == set()
    assert prometheus.panel("Availability")["cluster"] == 1
    memory = prometheus.panel("Share of memory in use")
    assert all(0 < memory[f"{instance(node)} memory"] < 1 for node in cluster.nodes.values())


@pytest.mark.slow
def test_a_follower_that_is_cut_off_is_not_an_outage(installation, links):
    cluster, prometheus = installation
    since = time.time()
    leader = cluster.leader()
    follower = cluster.follower()
    links.cut.add(follower.name)
    try:
        for _ in range(20):
            write(leader)
        wait_firing(prometheus, {"node_failures"})
        until(lambda: "election_failures" in own_alerts(follower), "the follower misses its leader")
        prometheus.evaluate_for(3)
        assert {alert["severity"] for alert in own_alerts(follower).values()} == {"warning"}
        assert prometheus.panel("Nodes by status") == {"healthy": 2, "down": 1}
        assert prometheus.panel("Alerts")["election_failures"] == 0
        assert prometheus.panel("Elections")["failed in 5 min"] == 0
        assert prometheus.panel("Availability")["cluster"] == 1
        assert prometheus.panel("Entries behind the commit index")[instance(follower)] >= 20
    finally:
        links.cut.clear()
    cluster.wait_ready()
    wait_clear(prometheus)
    until(lambda: not own_alerts(follower), "the follower's own alerts clear")
    assert names(prometheus.fired(since)) == {"node_failures"}
    assert prometheus.panel(LEADERLESS, interval_s=int(time.time() - since)) == {}


@pytest.mark.slow
def test_a_lost_majority_fires_and_clears(installation):
    cluster, prometheus = installation
    survivor = cluster.follower()
    lost = [node for node in cluster.alive if node is not survivor]
    for node in lost:
        node.kill()
    try:
        wait_firing(prometheus, {"no_majority", "node_failures", "election_failures", "availability"})
        until(
            lambda: (
                survivor.call("GET", "/tasks/distributed").status == 503
                and any(one["alertname"] == "availability" and "instance" in one for one in prometheus.firing())
            ),
            "availability fires for the node that rejects requests",
        )
        assert prometheus.panel("Nodes by status") == {"lagging": 1, "down": 2}
        assert prometheus.panel("Elections")["failed in 5 min"] > 3
    finally:
        for node in lost:
            node.start()
    cluster.wait_ready()
    wait_clear(prometheus)


@pytest.mark.long
def test_a_total_outage_fires_availability_and_the_panels_show_its_length():
    with monitored(timers=QUICK_ELECTIONS) as (cluster, prometheus):
        prometheus.evaluate_for(WINDOW_S)
        assert "availability" not in names(prometheus.fired(time.time() - 3600)), "the first start is not an outage"
        cluster.kill_all()
        killed_at = time.time()
        wait_firing(prometheus, {"availability", "no_majority", "node_failures"})
        prometheus.evaluate_for(3)
        outage_s = time.time() - killed_at
        assert prometheus.panel(LEADERLESS)["current outage"] == pytest.approx(outage_s, abs=2)
        assert prometheus.panel("Availability")["cluster"] == pytest.approx(1 - outage_s / WINDOW_S, abs=2.5 / WINDOW_S)
        cluster.start()
        wait_clear(prometheus)
        wait_shown(prometheus, "Availability", {"cluster": 1})
        assert "current outage" not in prometheus.panel(LEADERLESS)


@pytest.mark.long
def test_the_panel_shows_how_long_a_frozen_leader_was_missed():
    with monitored() as (cluster, prometheus):
        leader = cluster.leader()
        follower = cluster.follower()
        prometheus.evaluate_for(6)
        leader.process.send_signal(signal.SIGSTOP)
        frozen_at = time.monotonic()
        try:
            until(lambda: follower.call("GET", "/cluster/status").body["leader"] not in (None, leader.name), "a new leader")
            missed_s = time.monotonic() - frozen_at
            wait_shown(prometheus, LEADERLESS, {"until the next leader": pytest.approx(missed_s, abs=0.7)}, interval_s=6)
        finally:
            leader.process.send_signal(signal.SIGCONT)


@pytest.mark.long
def test_slow_commits_fire_assignment_latency(serving):
    """Each commit takes 700 ms. The tasks are plain ones, which the leader assigns as part of their submit."""
    timers = {**LONG_TIMERS, "quorum_fresh_ms": 3000}
    with (
        contextlib.closing(DelayProxy(0)) as slow,
        monitored(raft_address=lambda name, port: f"127.0.0.1:{slow.front(port)}", timers=timers) as (cluster, prometheus),
    ):
        url = cluster.leader().url
        agent = Agent(url, slots=8)
        agent.add("ping", lambda context, data: None)
        with serving(agent), Client(url) as client:
            for _ in range(5):
                client.submit(Task("ping"), wait=True)
            prometheus.evaluate_for(6)
            slow.delay_s = 0.35
            wait_firing(prometheus, {"assignment_latency"}, lambda: client.submit(Task("ping"), wait=True))
            assert 0.5 < prometheus.panel(LATENCY, interval_s=6)["p50"] <= 2
            slow.delay_s = 0
            wait_clear(prometheus)


@pytest.mark.long
def test_a_damaged_replica_fires_state_inconsistent():
    """The node stays damaged until it has fetched a snapshot of several MiB, at 1 MiB/s."""
    with monitored(settings="snapshot_rate_mib = 1\n") as (cluster, prometheus):
        leader = cluster.leader()
        victim = cluster.follower()
        for number in range(6):
            value = random.Random(number).randbytes(350_000).hex()
            assert leader.call("PUT", f"/state/large-{number}", {"value": value}).status < 300
        assert victim.call("GET", "/state/large-5").status == 200
        # A snapshot flushes the state that is still in memory to the files that are damaged below.
        assert victim.call("POST", "/cluster/snapshot", {}).status == 200
        largest = max(cluster.data[victim.name].glob("state-*/*.sst"), key=lambda path: path.stat().st_size)
        with largest.open("r+b") as file:
            file.seek(largest.stat().st_size // 2)
            file.write(b"damaged!")
        victim.try_call("POST", "/cluster/verify", {"timeout_ms": 1_000})
        wait_firing(prometheus, {"state_inconsistent"})
        cluster.wait_ready(victim)
        wait_clear(prometheus)


@pytest.mark.long
def test_a_rolling_restart_fires_nothing_with_the_shipped_times():
    """Each node, including the leader, stays down until it has missed one scrape."""
    with monitored(times={}, timers=QUICK_ELECTIONS) as (cluster, prometheus):
        since = time.time()
        for node in cluster.nodes.values():
            up = f'up{{instance="{instance(node)}"}}'
            until(lambda up=up: prometheus.query(f"4 < time() - timestamp({up}) < 4.6"), "the next scrape is near")
            node.kill()
            until(lambda up=up: prometheus.query(f"{up} == 0"), f"{node.name} misses a scrape")
            cluster.restart(node)
        prometheus.evaluate_for(20)
        assert names(prometheus.fired(since)) == set()
