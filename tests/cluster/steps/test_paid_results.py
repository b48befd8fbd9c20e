"""A paid result is never thrown away: an agent keeps trying to record it through an outage, a full disk or a proxy's errors.

Each test runs every kind of function at once, and allows its tasks only one attempt.
"""

import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from taskquorum import Client, Task
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.http_proxy import Fault, HttpProxy
from tests.support.paid_work import KINDS, bill
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

ROOT = Path(__file__).parents[3]
TIMEOUT_S = 1.0
"""The agent's timeout for a request including its retries. The default is 30 s."""
OUTAGE_S = 6.0
"""Length of the outage. It exceeds both the agent's timeout and its lease of 4 s."""
SMALL, INLINE, OFFLOADED = 100, 500_000, 2_000_000

SHORT_TIMEOUT = f"""
from taskquorum.client.transport import Link
assert "timeout_s" in Link.__init__.__kwdefaults__
Link.__init__.__kwdefaults__["timeout_s"] = {TIMEOUT_S}
"""
# Filling a real file system needs the right to mount one, so the node sees a full disk while a marker file exists.
FULL_DISK = """
import os, shutil
measure = shutil.disk_usage
shutil.disk_usage = lambda path: measure(path)._replace(free=0) if os.path.exists({marker!r}) else measure(path)
"""


def running_first(code: str, folder: Path) -> dict[str, str]:
    """Returns an environment in which every Python process, including isolated workers, runs `code` at startup."""
    folder.mkdir()
    (folder / "sitecustomize.py").write_text(code)
    return {"PYTHONPATH": os.pathsep.join(filter(None, [str(folder), str(ROOT), os.environ.get("PYTHONPATH")]))}


class Work:
    """Submits the tasks of one test and checks that each of them was paid for exactly once."""

    def __init__(self, client: Client, folder: Path) -> None:
        self._client, self._folder = client, folder
        self.ids: dict[str, str] = {}
        self._sizes: dict[str, int] = {}

    def start(self, does: str, size: int = SMALL, kinds: tuple[str, ...] = KINDS) -> None:
        """Submits a task of each kind, and waits until each one is inside its paid call or is watching its lease."""
        names = {f"{kind}-{does}-{size}": kind for kind in kinds}
        for name, kind in names.items():
            data = {"folder": str(self._folder), "name": name, "does": does, "size": size}
            self.ids[name], self._sizes[name] = self._client.submit(Task(kind, data, retry={"max_attempts": 1})).id, size
        marks = [self._folder / f"{name}.{'bill' if does in ('step', 'effect') else 'watches'}" for name in names]
        until(lambda: all(mark.exists() for mark in marks), f"{list(names)} have begun", 90)

    def let_calls_return(self) -> None:
        (self._folder / "return").touch()

    def assert_paid_once(self) -> None:
        (self._folder / "mended").touch()
        ended = {name: self._client.wait(task_id, timeout_s=60) for name, task_id in self.ids.items()}
        seen = {name: (task.error, task.result, bill(self._folder, name).read_text()) for name, task in ended.items()}
        assert seen == {name: (None, size, "paid\n") for name, size in self._sizes.items()}


@contextmanager
def working(cluster: Cluster, servers: str, folder: Path) -> Iterator[Work]:
    command = [sys.executable, "-m", "tests.support.paid_work", servers]
    with Process(command, environment=running_first(SHORT_TIMEOUT, folder / "agent")), Client(cluster.servers) as client:
        yield Work(client, folder)


@contextmanager
def behind_a_proxy(folder: Path) -> Iterator[tuple[Work, HttpProxy]]:
    cluster = Cluster(1)
    cluster.nodes["node-1"].environment |= running_first(FULL_DISK.format(marker=str(folder / "full")), folder / "node")
    proxy = HttpProxy(cluster.servers)
    with cluster, proxy.serving(), working(cluster, proxy.url, folder) as work:
        yield work, proxy


def wait_beyond_the_timeout(proxy: HttpProxy, *parts_of_paths: str) -> None:
    """Waits until requests to each of these paths have failed for much longer than the agent's timeout."""

    def keeps_trying(part: str) -> bool:
        times = [failure.at for failure in list(proxy.failures) if part in failure.path]
        return bool(times) and times[-1] - times[0] > 3 * TIMEOUT_S

    for part in parts_of_paths:
        until(lambda part=part: keeps_trying(part), f"the agent keeps sending requests to {part}", 60)


@pytest.mark.slow
def test_a_result_survives_an_outage_longer_than_the_timeout_and_the_lease(tmp_path: Path) -> None:
    """Steps and effects end during the outage. Other functions call `ctx.check()` or `ctx.wait()` on the suspended lease."""
    with Cluster(1, timers=PRODUCT_TIMERS) as cluster, working(cluster, cluster.servers, tmp_path) as work:
        work.start("step")
        work.start("effect")
        work.start("check")
        work.start("wait", kinds=("plain", "plain-process"))
        node = cluster.leader()
        node.kill()
        work.let_calls_return()
        time.sleep(OUTAGE_S)
        cluster.restart(node)
        work.assert_paid_once()


def test_a_result_survives_a_pause_of_the_leader(tmp_path: Path) -> None:
    with Cluster(1, timers=PRODUCT_TIMERS) as cluster, working(cluster, cluster.servers, tmp_path) as work:
        work.start("step")
        pid = cluster.leader().pid
        os.kill(pid, signal.SIGSTOP)
        try:
            time.sleep(OUTAGE_S)
        finally:
            os.kill(pid, signal.SIGCONT)
        work.let_calls_return()
        work.assert_paid_once()


@pytest.mark.slow
def test_a_large_result_is_kept_until_the_disk_has_room(tmp_path: Path) -> None:
    with behind_a_proxy(tmp_path) as (work, proxy):
        work.start("step", OFFLOADED)
        (tmp_path / "full").touch()
        work.let_calls_return()
        wait_beyond_the_timeout(proxy, "/blobs")
        assert {failure.status for failure in proxy.failures if "/blobs" in failure.path} == {507}
        (tmp_path / "full").unlink()
        work.assert_paid_once()


@pytest.mark.parametrize(
    "fault",
    [Fault(502), Fault(502, forwards=True), Fault(200), Fault(404)],
    ids=["502", "502 instead of the node's response", "a maintenance page with 200", "a default page with 404"],
)
@pytest.mark.slow
def test_a_result_survives_a_proxy_that_responds_with_its_own_page(fault: Fault, tmp_path: Path) -> None:
    with behind_a_proxy(tmp_path) as (work, proxy):
        work.start("effect")
        small = list(work.ids.values())
        work.start("step", OFFLOADED)
        proxy.fault = lambda path, body: fault
        work.let_calls_return()
        wait_beyond_the_timeout(proxy, "/blobs", *(f"/tasks/{task_id}/steps" for task_id in small))
        proxy.fault = lambda path, body: None
        work.assert_paid_once()


@pytest.mark.parametrize(("limit", "size"), [(1 << 20, OFFLOADED), (100_000, INLINE)], ids=["offloaded", "inline"])
@pytest.mark.slow_cases
def test_a_result_passes_a_proxy_that_rejects_large_requests(limit: int, size: int, tmp_path: Path) -> None:
    """The agent splits the result into smaller parts, so the proxy's configuration does not need to change."""
    with behind_a_proxy(tmp_path) as (work, proxy):
        proxy.fault = lambda path, body: Fault(413) if len(body) > limit else None
        work.start("step", size)
        work.let_calls_return()
        work.assert_paid_once()
        assert 413 in {failure.status for failure in proxy.failures}
