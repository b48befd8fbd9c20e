"""Tests `LocalCluster`, its pytest fixture, skipping time, and typed task functions on a real node."""

import asyncio
import os
import subprocess
import sys
import tempfile
import threading
import tomllib
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psutil
import pytest

from taskquorum import Agent, Client, ForbiddenError, InvalidError, NotFoundError, Task, TaskFailed
from taskquorum.testing import LocalCluster, local_cluster
from taskquorum_server._native import SKIP_MS_MAX
from tests.manual.pages import read_blocks
from tests.support.cluster import LONG_LEASE_S, Cluster
from tests.support.process import Process, spawned
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[3]
PLUGIN = "taskquorum.testing.pytest_plugin"
HOUR = timedelta(hours=1)
SHOP = """
from __future__ import annotations
import os
from dataclasses import dataclass
import msgspec, pydantic

def price(ctx, order: Order) -> Bill:
    ctx.save_checkpoint(Bill(0, 0))
    return Bill(ctx.step("add", lambda: Line(sum(line.cents for line in order.lines)), returns=Line).cents, os.getpid())

async def price_async(ctx, order: Order) -> Bill:
    return Bill(order.lines[0].cents if order.lines else None, os.getpid())

@dataclass
class Line:
    cents: int

class Order(pydantic.BaseModel):
    lines: list[Line]

class Bill(msgspec.Struct):
    cents: int
    pid: int
"""


@pytest.fixture
def local():
    """Each test has its own cluster, so that no agent, task or skipped time is left over from an earlier test."""
    with LocalCluster(lease_s=LONG_LEASE_S) as cluster:
        yield cluster


def skip(client, skip_ms):
    return client._run(client.aio.link.call("POST", "/cluster/skip-time", json={"skip_ms": skip_ms}, safe=False)).body


@pytest.mark.parametrize(("lease_s", "told_ms"), [(None, 4_000), (2, 2_000), (600, 600_000)])
def test_the_lease_can_be_chosen(lease_s, told_ms):
    with LocalCluster(lease_s=lease_s) as cluster:
        registered = cluster.client._run(cluster.client.aio.link.call("POST", "/agents", json={"id": "a"}, safe=False))
    assert registered.body["lease_ms"] == told_ms


@pytest.mark.parametrize("lease_s", [0, 1.5, 86_401, float("nan")])
def test_an_impossible_lease_is_refused(lease_s):
    with pytest.raises(ValueError, match="lease_s must be between 2 and 86400 seconds"):
        LocalCluster(lease_s=lease_s)


def test_sleeps_end_one_by_one_with_their_skips(local):
    agent, woken = Agent(), []

    @agent.task
    async def sleeper(ctx, data):
        for number in range(3):
            await ctx.sleep(HOUR)
            await ctx.step("woken", woken.append, number)

    local.start_agent(agent)
    task_id = local.client.submit(Task("sleeper")).id
    for number in range(3):
        local.wait_for(task_id, "delayed")
        local.skip_time(HOUR / 2)
        assert local.client.get(task_id).status == "delayed" and woken == list(range(number))
        local.skip_time(1800)
    local.wait_for(task_id, "completed")
    local.stop_agent(agent)
    assert woken == [0, 1, 2] and agent.config == Agent(id=agent.config.id).config


def test_a_sleep_beside_a_running_step_ends_with_a_skip(local):
    agent, recorded, skipped = Agent(), threading.Event(), threading.Event()

    @agent.task
    async def both(ctx, data):
        async def work():
            await ctx.step("first", int)
            await ctx.step("second", lambda: recorded.set() or skipped.wait(60))

        await asyncio.gather(ctx.sleep(HOUR), work())

    local.start_agent(agent)
    task_id = local.client.submit(Task("both")).id
    assert recorded.wait(60)
    local.skip_time(HOUR)
    skipped.set()
    local.wait_for(task_id, "completed")


def test_skipping_time_advances_backoffs_and_timeouts(local):
    agent = Agent()

    @agent.task
    def flaky(ctx, data):
        if ctx.attempt == 1:
            raise TaskFailed("busy", retry_after_ms=3_600_000)

    local.start_agent(agent)
    retried = local.client.submit(Task("flaky")).id
    unserved = [local.client.submit(Task("unserved", **{limit: 3_600_000})).id for limit in ("queue_ms", "total_ms")]
    local.wait_for(retried, "delayed")
    local.skip_time(2 * HOUR)
    assert [local.client.get(task_id).error["code"] for task_id in unserved] == ["deadline_exceeded"] * 2
    local.wait_for(retried, "completed")
    with pytest.raises(AssertionError, match="to become delayed, but it is completed"):
        local.wait_for(retried, "delayed")


def test_skipping_time_refills_a_quota(local):
    agent = Agent()
    agent.add("limited", lambda ctx, data: None)
    local.start_agent(agent)
    local.client.put_quota("slow", requests_per_minute=1)
    local.client.submit(Task("limited", quotas=["slow"]), wait=True, timeout_s=30)
    second = local.client.submit(Task("limited", quotas=["slow"])).id
    local.skip_time(60)
    local.wait_for(second, "completed")


def test_skipping_time_expires_leases_but_does_not_affect_absolute_dates(local):
    client, soon = local.client, datetime.now(UTC) + HOUR
    client.kv_put("held", 1, lease=client.grant_lease(600_000))
    client.acquire_lock("door", "owner", ttl=600)
    dated = [client.submit(Task("unserved", **{date: soon})).id for date in ("not_before", "deadline")]
    local.skip_time(local_cluster.SKIP_MAX)
    assert not client.locks().items
    with pytest.raises(NotFoundError):
        client.kv_get("held")
    assert [client.get(task_id).status for task_id in dated] == ["delayed", "ready"]


def test_a_skip_is_bounded(local):
    assert timedelta(milliseconds=SKIP_MS_MAX) == local_cluster.SKIP_MAX
    with pytest.raises(ValueError, match="between 0 and 366 days"):
        local.skip_time(-1)
    with pytest.raises(InvalidError):
        skip(local.client, SKIP_MS_MAX + 1)


def test_a_node_skips_time_only_with_allow_skip_time():
    with Cluster(1) as cluster, Client(cluster.servers) as client, pytest.raises(ForbiddenError, match="--allow-skip-time"):
        skip(client, 1)


def test_only_an_administrator_can_skip_time(monkeypatch):
    admin = "a" * 64
    monkeypatch.setenv("TASKQUORUM_ALLOW_SKIP_TIME", "1")
    monkeypatch.setenv("TASKQUORUM_ADMIN_TOKEN", admin)
    with Cluster(1) as cluster, Client(cluster.servers, token=admin) as client:
        assert skip(client, 5)["skipped_ms"] == 5
        token = client.create_token(["read", "submit", "work", "operate"])["token"]
        with Client(cluster.servers, token=token) as operator, pytest.raises(ForbiddenError, match="admin"):
            skip(operator, 5)


@pytest.mark.parametrize("isolation", ["thread", "process"])
def test_typed_functions_convert_and_validate_data_and_results(local, isolation, tmp_path, monkeypatch):
    (tmp_path / f"shop_{isolation}.py").write_text(SHOP)
    monkeypatch.syspath_prepend(tmp_path)
    shop, agent = __import__(f"shop_{isolation}"), Agent(typed=True, isolation=isolation)
    agent.task(shop.price)
    agent.task(shop.price_async)
    local.start_agent(agent)
    for kind in ("price", "price_async"):
        bill = local.client.submit(Task(kind, shop.Order(lines=[shop.Line(7)])), wait=True, timeout_s=60).result_as(shop.Bill)
        assert bill.cents == 7 and (bill.pid == os.getpid()) == (isolation == "thread")
    for data, code, place in [({"lines": [{}]}, "data", "data at /lines/0/cents"), ({"lines": []}, "result", "result at /cents")]:
        state = local.client.submit(Task("price_async", data), wait=True, timeout_s=60)
        assert (state.status, state["attempts"], state.error["code"]) == ("failed", 1, f"{code}_wrong_type")
        assert state.error["message"].startswith(place)
    local.stop_agent(agent)


def test_the_agent_command_accepts_the_typed_option(local, tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    command = [sys.executable, "-m", "taskquorum", "agent", "shop:price", "--task-type", "bill", "--typed", "--server", local.url]
    with Process(command, tmp_path / "log", {"PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path])}):
        assert local.client.submit(Task("bill", {"lines": [{"cents": 3}]}), wait=True, timeout_s=60).result["cents"] == 3


def test_start_agent_raises_startup_errors_and_can_restart_a_stopped_agent(local):
    agent, begun = Agent(), threading.Event()
    with pytest.raises(ValueError, match="has no task functions"):
        local.start_agent(agent)

    @agent.task
    def endless(ctx, data):
        if not begun.is_set():
            begun.set()
            ctx.wait(60)

    local.start_agent(agent)
    task_id = local.client.submit(Task("endless")).id
    assert begun.wait(60)
    local.stop_agent(agent)
    local.start_agent(agent)
    local.wait_for(task_id, "completed")


def test_a_node_that_does_not_start_shows_its_log_and_leaves_nothing(tmp_path, monkeypatch):
    (tmp_path / "uvloop.py").write_text("raise ImportError('no event loop')")
    (tmp_path / "temp").mkdir()
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *sys.path]))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temp"))
    with pytest.raises(RuntimeError, match="no event loop"), LocalCluster():
        pass
    assert not list((tmp_path / "temp").iterdir())


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux ends a process with its parent")
def test_the_node_ends_with_a_test_process_that_is_killed(tmp_path):
    program = "from taskquorum.testing import LocalCluster\nwith LocalCluster(): input('ready\\n')"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with spawned([sys.executable, "-c", program], env=os.environ | {"TMPDIR": str(tmp_path)}, **pipes) as test:
        assert test.stdout.readline() == b"ready\n"
        (node,) = psutil.Process(test.pid).children()
        test.kill()

    def has_ended():
        try:
            return node.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    until(has_ended, "the node has ended")


@pytest.mark.slow
def test_the_unit_test_guide_runs_with_the_installed_pytest_plugin(tmp_path):
    """Also checks that the node ignores settings in the environment and that its directory is deleted afterwards."""
    whole, client = (tomllib.loads((ROOT / name).read_text())["project"] for name in ("pyproject.toml", "client/pyproject.toml"))
    assert whole["entry-points"] == client["entry-points"] == {"pytest11": {PLUGIN: PLUGIN}}
    (tmp_path / "installed-1.dist-info").mkdir()
    (tmp_path / "installed-1.dist-info/METADATA").write_text("Name: installed\nVersion: 1\n")
    (tmp_path / "installed-1.dist-info/entry_points.txt").write_text(f"[pytest11]\n{PLUGIN} = {PLUGIN}\n")
    for block in read_blocks(ROOT / "docs/guides/unit-tests.md"):
        if block.title:
            (tmp_path / block.title).write_text(block.code)
    (tmp_path / "temp").mkdir()
    settings = {"TASKQUORUM_ROLE": "observer", "CLUSTER_SIZE": "none", "TMPDIR": str(tmp_path / "temp")}
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=tmp_path, env=os.environ | settings, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0 and "skipped" not in done.stdout, done.stdout + done.stderr
    assert not list((tmp_path / "temp").glob("taskquorum-*"))
