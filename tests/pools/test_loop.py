"""Drives a pool round by round against a real node, with an engine whose jobs are local processes."""

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from taskquorum import Client, Task
from taskquorum.errors import UnauthorizedError
from taskquorum.pools import loop as loop_module
from taskquorum.pools.engine import EngineError, Job, JobState, Launch
from taskquorum.pools.loop import PoolLoop, remove_jobs
from tests.support.cluster import Cluster
from tests.support.process import Process, stop_all
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
ADMIN = "0123456789abcdef" * 4
WORKER = """\
import asyncio, os

async def work(ctx, data):
    await ctx.step("first", os.getpid)
    while data and not os.path.exists(data):
        await asyncio.sleep(0.05)
    return os.environ["VERSION"]
"""


class LocalEngine:
    place = "this machine"

    def __init__(self, directory: Path, token: str) -> None:
        self.directory, self.token = directory, token
        self.running: dict[str, tuple[Launch, Process]] = {}
        self.stopped: set[str] = set()
        self.outage = ""
        self.opening_error: Exception | None = None
        self.command: tuple[str, ...] = ()

    def open(self, pool: Any) -> LocalEngine:
        if self.opening_error is not None:
            raise self.opening_error
        self.command = pool.command
        return self

    def jobs(self) -> list[Job]:
        if self.outage:
            raise EngineError(self.outage)
        jobs = []
        for launch, process in self.running.values():
            uid = launch.tags["agent"]
            live: JobState = "stopping" if uid in self.stopped else "running"
            state = live if process.alive else "failed" if process.wait_ended() else "succeeded"
            jobs.append(Job(launch.name, uid, state, launch.tags, process.log_tail() if state == "failed" else ""))
        return jobs

    def create(self, launch: Launch) -> bool:
        assert launch.name not in self.running and self.token not in repr(launch)
        environment = {**launch.environment, "TASKQUORUM_TOKEN": self.token, "PYTHONPATH": str(self.directory)}
        process = Process(list(self.command), self.directory / f"{launch.tags['agent']}.log", environment)
        process.start()
        self.running[launch.name] = launch, process
        return True

    def stop(self, job: Job) -> None:
        self.stopped.add(job.uid)
        process = self.running[job.name][1].process
        assert process is not None
        process.terminate()

    def delete(self, job: Job) -> None:
        del self.running[job.name]

    def close(self) -> None:
        pass


class Pool:
    """A pool with a token that has only the scope `work`. Its tasks have the pool's name as their type."""

    def __init__(self, cluster: Cluster, directory: Path, name: str) -> None:
        self.name, self.file, self.servers = name, directory / "pool.yaml", cluster.servers
        self.admin = Client(cluster.servers, token=ADMIN, timeout_s=60)
        self.engine = LocalEngine(directory, self.admin.create_token(["work"])["token"])
        self.client = Client(cluster.servers, token=self.engine.token, timeout_s=2)
        (directory / "worker.py").write_text(WORKER)
        command = [sys.executable, "-m", "taskquorum", "agent", "worker:work", "--task-type", name]
        self.settings = {"name": name, "task_types": [name], "command": command, "maximum": 1, "env": {"VERSION": "1"}}

    def change(self, **settings: Any) -> None:
        self.settings |= settings
        self.file.write_text(json.dumps(self.settings))

    def start(self, **settings: Any) -> None:
        self.change(**settings)
        self.loop = PoolLoop(self.file, "ray", self.engine.open, self.client, self.servers)

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        return until(lambda: self.loop.step() or condition(), what, 120)

    def submit(self, data: Any = None) -> str:
        return self.admin.submit(Task(self.name, data)).id

    def result(self, task_id: str) -> Any:
        self.until(lambda: self.admin.get(task_id).ended, "the task ends")
        return self.admin.result(task_id)

    def problem(self, task_id: str) -> str:
        return "".join(problem["message"] for problem in self.admin.explain(task_id).get("pool_problems", ()))


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    cluster = Cluster(1, settings="[node]\nlease_ms = 10000\n")
    for node in cluster.nodes.values():
        node.environment, node.token = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}, ADMIN
    with cluster:
        yield cluster


@pytest.fixture
def pool(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pool]:
    for name in ("ROUND_S", "SETTLED_S", "OUTAGE_S"):
        monkeypatch.setattr(loop_module, name, 0.1)
    pool = Pool(cluster, tmp_path, f"pool-{len(list(tmp_path.parent.iterdir()))}")
    with pool.admin, pool.client:
        yield pool
    stop_all(process for _, process in pool.engine.running.values())


@pytest.mark.slow
def test_a_changed_file_replaces_an_agent_after_its_task(pool: Pool, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    pool.start(minimum=1)
    long = pool.submit(str(tmp_path / "gate"))
    pool.until(lambda: pool.admin.get(long).status == "running", "the task runs")
    for settings, words in (({"maximum": 0}, "line 1: minimum (1) is above"), ({"maximum": 1, "name": "b"}, "change its name")):
        pool.change(**settings)
        pool.until(lambda words=words: words in caplog.text, "the mistake is logged")
    pool.change(name=pool.name, env={"VERSION": "2"})
    pool.until(lambda: any(agent["status"] == "draining" for agent in pool.admin.agents().items), "the agent drains")
    later = pool.submit()
    pool.loop.step()
    assert not pool.engine.stopped
    (tmp_path / "gate").touch()
    assert (pool.result(long), pool.result(later)) == ("1", "2")
    remove_jobs(pool.engine, 120)
    assert not pool.engine.running


def test_a_changed_file_whose_engine_cannot_be_opened_does_not_stop_the_pool(
    pool: Pool, caplog: pytest.LogCaptureFixture
) -> None:
    pool.start()
    pool.engine.opening_error = EngineError("the engine refuses these settings")
    pool.change(env={"VERSION": "2"})
    pool.until(lambda: "the engine refuses these settings" in caplog.text, "the error is logged")
    assert pool.result(pool.submit()) == "1"


@pytest.mark.slow
def test_the_pool_outlasts_outages_of_the_engine_and_the_cluster(pool: Pool, cluster: Cluster) -> None:
    pool.start(agent={"idle": 1})
    pool.engine.outage = "the engine at https://user:hidden@engine does not respond"
    task = pool.submit()
    assert pool.until(lambda: pool.problem(task), "explain shows it") == "the engine at https://user:***@engine does not respond"
    (node,) = cluster.nodes.values()
    node.kill()
    pool.loop.step()
    cluster.restart(node)
    pool.until(lambda: pool.problem(task), "the restarted node has the report")
    pool.engine.outage = ""
    assert pool.result(task) == "1"
    pool.until(lambda: not pool.engine.running, "no job is left")


def test_a_task_type_that_the_agents_lack_is_reported(pool: Pool) -> None:
    pool.start(task_types=[pool.name, "misspelt"])
    task = pool.admin.submit(Task("misspelt")).id
    pool.until(lambda: "no function for the task type 'misspelt'" in pool.problem(task), "explain shows it")


def test_an_agent_with_another_token_is_not_taken_for_a_failed_start(pool: Pool) -> None:
    pool.engine.token = pool.admin.create_token(["work"])["token"]
    pool.start(minimum=1)
    assert pool.result(pool.submit()) == "1"
    pool.change(minimum=0)
    pool.until(lambda: not pool.engine.running, "the agent is retired")


def test_a_rejected_token_ends_the_pool_at_its_start(pool: Pool) -> None:
    pool.change()
    with Client(pool.servers, token="wrong" * 8) as client, pytest.raises(UnauthorizedError):
        PoolLoop(pool.file, "ray", pool.engine.open, client, pool.servers).run()


@pytest.mark.slow
def test_an_empty_pool_starts_an_agent_for_the_task_of_a_killed_one(pool: Pool, tmp_path: Path) -> None:
    pool.start()
    task = pool.submit(str(tmp_path / "gate"))
    pool.until(lambda: pool.admin.steps(task), "the task has a step")
    pool.engine.running[f"{pool.name}-0"][1].kill()
    (tmp_path / "gate").touch()
    assert pool.result(task) == "1"
