"""Tests that the SDK leaves a program's logging, Sentry scopes, transactions, subprocesses and greenlets as they are."""

import asyncio
import contextlib
import importlib
import io
import logging
import os
import subprocess
import sys
import threading
from pathlib import Path

import psutil
import pytest

from taskquorum import Agent, AsyncClient, Task
from taskquorum.agent.replay.waits import KEEP_FROM_ENTRIES
from tests.support.process import spawned
from tests.support.replaying import assert_failed, assert_warned, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.fixture
def shop():
    """A logger of the program, with a handler that records what it receives."""
    logger, handler = logging.getLogger(f"shop-{os.urandom(4).hex()}"), logging.StreamHandler(io.StringIO())
    logger.addHandler(handler)
    logger.received = lambda: handler.stream.getvalue().splitlines()
    return logger


def logged(site, function, **options):
    site.serve(function, **options)
    task = site.run(function)
    return [line["text"] for line in site.client.logs(task.id)]


@pytest.mark.parametrize("propagate", [True, False])
@pytest.mark.parametrize(("level", "received"), [("NOTSET", ["w"]), ("INFO", ["i", "w"]), ("DEBUG", ["d", "i", "w"])])
def test_handlers_receive_the_same_records_as_without_task_logs(site, shop, propagate, level, received):
    shop.setLevel(level)
    shop.propagate, root = propagate, logging.getLogger()
    before = root.level, [(handler, handler.level) for handler in root.handlers]

    def job(ctx, data):
        shop.debug("d")
        shop.info("i")
        shop.warning("w")

    assert logged(site, job, task_logs="INFO") == [f"{shop.name}: i", f"{shop.name}: w"]
    shop.debug("d")
    shop.info("i")
    shop.warning("w")
    assert shop.received() == received * 2
    assert (root.level, [(handler, handler.level) for handler in root.handlers]) == before


def test_a_loggers_own_level_and_filters_apply_to_the_task_log(site, shop):
    shop.setLevel("WARNING")
    shop.addFilter(lambda record: "secret" not in record.msg)

    async def job(ctx, data):
        shop.getChild("cart").info("too low")
        shop.error("secret")
        shop.error("declined")

    assert logged(site, job, task_logs="DEBUG") == [f"{shop.name}: declined"]


def test_task_logs_is_a_setting_of_one_agent(site, shop):
    def quiet(ctx, data):
        shop.warning("quiet")

    def loud(ctx, data):
        shop.warning("loud")

    assert logged(site, loud, task_logs="INFO") == [f"{shop.name}: loud"]
    assert logged(site, quiet) == []


def test_a_timeout_warns_that_the_step_leaves_its_callers_thread(site):
    def job(ctx, options):
        return ctx.step("where", threading.get_ident, **options) == threading.get_ident()

    assert result_of(site.run(job, {})) is True
    assert_warned(site.run(job, {"timeout": 10}), "step_in_other_thread", "'where'", "transaction")


@pytest.mark.parametrize("how", ["wait", "submit", "wait_many", "async"])
def test_a_client_that_waits_inside_a_task_warns(site, how):
    def inner(ctx, data):
        return 1

    def outer(ctx, data):
        task, client = site.task(inner), site.client
        if how == "submit":
            return client.submit(task, wait=True).result
        task_id = client.submit(task).id
        return (client.wait(task_id) if how == "wait" else client.wait_many([task_id])[0]).result

    async def awaiting(ctx, data):
        async with AsyncClient(site.cluster.url) as client:
            return (await client.submit(site.task(inner), wait=True)).result

    def submits_only(ctx, data):
        return site.client.get(site.client.submit(site.task(inner)).id).ended in (True, False)

    site.serve(inner, outer, awaiting, submits_only)
    task = site.run(awaiting if how == "async" else outer)
    assert task.result == 1
    assert_warned(task, "client_wait_in_task", "ctx.call")
    assert result_of(site.run(submits_only))


def run_program(site, folder, text, *arguments):
    (folder / "program.py").write_text(text)
    command = [sys.executable, folder / "program.py", site.cluster.url, site.prefix + "job", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


SENTRY = """
import asyncio, sys, threading
import sentry_sdk
from taskquorum import Agent, Client, Task

def report(event, hint):
    sys.stdout.write(f"{event['message']}:{event.get('user', {}).get('id')}:{event['tags']['service']} ")

class Nowhere(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        pass

sentry_sdk.init(before_send=report, default_integrations=False, transport=Nowhere())
sentry_sdk.set_tag("service", "agent")
both = threading.Barrier(2)

def plain(ctx, user):
    sentry_sdk.set_user({"id": user})
    both.wait(30)
    ctx.step("report", sentry_sdk.capture_message, user)

async def awaiting(ctx, user):
    sentry_sdk.set_user({"id": user})
    await asyncio.to_thread(both.wait, 30)
    await ctx.step("report", sentry_sdk.capture_message, user)

agent = Agent(sys.argv[1], slots=2, max_tasks=2)
agent.add(sys.argv[2], globals()[sys.argv[3]])
Client(sys.argv[1]).submit_many([Task(sys.argv[2], "ann"), Task(sys.argv[2], "bob")])
agent.run()
sentry_sdk.capture_message("outside")
"""


@pytest.mark.parametrize("function", ["plain", "awaiting"])
def test_each_task_has_its_own_sentry_scope(site, tmp_path, function):
    assert sorted(run_program(site, tmp_path, SENTRY, function)) == ["ann:ann:agent", "bob:bob:agent", "outside:None:agent"]


GEVENT = """
from gevent import monkey
monkey.patch_all()
import asyncio, sys, time
import gevent
from taskquorum import Agent, Client, Task

url, kind, isolation = sys.argv[1:]
first, second = Client(url), Client(url)

def job(ctx, number):
    time.sleep(0.01)
    doubled = ctx.step("double", lambda: asyncio.run(asyncio.sleep(0.01, 2 * number)))
    return doubled, second.get(ctx.task_id).id == ctx.task_id

async def blocking(ctx, number):
    task = asyncio.current_task()
    found = second.get(ctx.task_id).id == ctx.task_id
    return await ctx.step("double", lambda: 2 * number), found and asyncio.current_task() is task

if __name__ == "__main__":
    ids = [first.submit(Task(kind, 1)).id, second.submit(Task(kind + "-async", 2)).id]
    assert len({read.get().id for read in [gevent.spawn(first.get, ids[0]) for _ in range(200)]}) == 1
    agent = Agent(url, slots=2, max_tasks=2, strict_replay=True, isolation=isolation)
    agent.add(kind, job)
    agent.add(kind + "-async", blocking)
    agent.run()
    for task in first.wait_many(ids):
        print(*task.result)
    first.close()
"""


@pytest.mark.parametrize("isolation", ["thread", "process"])
@pytest.mark.slow_cases
def test_clients_and_an_agent_run_under_gevent(site, tmp_path, isolation):
    assert run_program(site, tmp_path, GEVENT, isolation) == ["2", "True", "4", "True"]


def runs_program(ctx, data):
    file = Path(data["file"])
    program = subprocess.Popen(["sleep", "100"])
    file.write_text(str(program.pid))
    if data.get("crashes"):
        os._exit(3)
    program.wait()
    return "the program's output is incomplete"


def has_ended(program):
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(program).status() == psutil.STATUS_ZOMBIE
    return True


def started_program(file):
    return int(until(lambda: file.exists() and file.read_text(), "the program's start"))


def test_a_program_ends_when_its_isolated_agent_is_killed(site, tmp_path):
    text = (
        "import sys; from taskquorum import Agent; from tests.cluster.programs.test_host_programs import runs_program\n"
        "agent = Agent(sys.argv[1], isolation='process'); agent.add(sys.argv[2], runs_program); agent.run()"
    )
    command = [sys.executable, "-c", text, site.cluster.url, site.prefix + "job"]
    with spawned(command, cwd=Path(__file__).parents[3]) as agent:
        try:
            site.client.submit(Task(site.prefix + "job", {"file": str(tmp_path / "pid")}))
            program = started_program(tmp_path / "pid")
        finally:
            agent.kill()
    until(lambda: has_ended(program), "the program's end")


def test_a_program_ends_when_its_isolated_function_crashes(site, tmp_path):
    site.serve(runs_program, isolation="process")
    assert_failed(site.run(runs_program, {"file": str(tmp_path / "pid"), "crashes": True}, retry=1), "process_died")
    until(lambda: has_ended(started_program(tmp_path / "pid")), "the program's end")


def reads_program(ctx, data):
    return ctx.step("read", lambda: runs_program(ctx, data) if data and ctx.attempt == 1 else "complete")


@pytest.mark.slow
def test_a_timeout_ends_the_program_and_does_not_record_its_partial_output(site, tmp_path, monkeypatch):
    monkeypatch.setattr("taskquorum.agent.isolation.parent.KILL_AFTER_S", 0.5)
    site.serve(reads_program, isolation="process", slots=1)
    # The first task starts the child process, so that its start does not count toward the second task's timeout.
    site.run(reads_program, {})
    assert result_of(site.run(reads_program, {"file": str(tmp_path / "pid")}, retry=5, run_ms=3_000)) == "complete"
    until(lambda: has_ended(started_program(tmp_path / "pid")), "the program's end")


async def awaits_program(ctx, file):
    program = await asyncio.create_subprocess_exec("sleep", "100")
    await asyncio.to_thread(Path(file).write_text, str(program.pid))
    await program.wait()


def test_a_cancel_ends_the_program(site, tmp_path):
    site.serve(awaits_program, isolation="process")
    task = site.client.submit(site.task(awaits_program, str(tmp_path / "pid")))
    program = started_program(tmp_path / "pid")
    site.client.cancel(task.id)
    until(lambda: has_ended(program), "the program's end")


def own_pid(ctx, data):
    return os.getpid()


async def sees_process(ctx, pid):
    if not pid:
        for number in range(KEEP_FROM_ENTRIES):  # With this many steps, the function stays in memory while it waits.
            await ctx.step("count", abs, number)
        pid = await ctx.wait_for_signal("pid")
    return psutil.pid_exists(pid)


@pytest.fixture
def mixed_agent(site):
    """Serves an isolated function and one that is not isolated on one device with two shares."""
    agent = Agent(site.cluster.url, slots=2, resources={"chip": 2, "chip/device": 2})
    agent.add(site.prefix + "own_pid", own_pid, isolation="process")
    agent.add(site.prefix + "sees_process", sees_process)
    site.serve(reads_program)  # Otherwise `site` would start an agent for the first function that is submitted.
    site.cluster.start_agent(agent)
    yield
    site.cluster.stop_agent(agent)


def test_an_idle_process_gives_up_its_device_for_a_task_that_is_not_isolated(site, mixed_agent):
    pid = result_of(site.run(own_pid, resources={"chip": 1}))
    assert [result_of(site.run(sees_process, pid, resources={"chip": share})) for share in (1, 1, 2)] == [True, True, False]


def test_an_idle_process_gives_up_its_device_for_a_task_that_resumes(site, mixed_agent):
    task = site.submit(sees_process, resources={"chip": 2})
    site.reach(task, "input_required")
    site.client.signal("pid", result_of(site.run(own_pid, resources={"chip": 2})), task_id=task)
    assert result_of(site.finish(task)) is False


SLOW_IMPORT = """
import os, pathlib, time, taskquorum

here = pathlib.Path(__file__).parent
if os.getpid() != {agent}:
    with (here / "importers").open("a") as importers:
        print(os.getpid(), file=importers)
    for _ in range(1200):
        if (here / "imported").exists():
            break
        time.sleep(0.05)
    if (here / "broken").exists():
        raise ImportError("the model is missing")

def job(ctx, data):
    with (here / "runs").open("a") as runs:
        print(data, file=runs)
    if data == "slow":
        time.sleep(60)
    if data == "books":
        book(ctx)
    return os.getpid()

def book(ctx):
    try:
        ctx.step("book", abs, 1)
        if ctx.attempt == 1:
            (here / "imported").unlink()
            os._exit(1)
        ctx.sleep(60)
    except taskquorum.Cancelled:
        ctx.step("undo", lambda: (here / "undone").touch())
        raise
"""


@pytest.fixture
def slow_job(site, tmp_path, monkeypatch, request):
    """Serves an isolated task function whose import blocks until the test creates the file `imported`."""
    name = f"slow_{os.urandom(4).hex()}"
    (tmp_path / f"{name}.py").write_text(SLOW_IMPORT.format(agent=os.getpid()))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("taskquorum.agent.isolation.parent.KILL_AFTER_S", 0.1)
    job = importlib.import_module(name).job
    site.serve(job, reads_program, isolation="process", slots=getattr(request, "param", 1))
    return job


def abandon_import(site, tmp_path, slow_job):
    """Leaves an idle process that is still importing the function, and returns its id."""
    task = site.submit(slow_job, "killed")
    importer = started_program(tmp_path / "importers")
    site.client.cancel(task, kill=True)
    assert site.finish(task).status == "cancelled"
    return importer


def test_an_import_does_not_count_against_the_timeout(site, tmp_path, slow_job):
    task = site.submit(slow_job, "in time", retry=1, run_ms=1_500)
    importer = started_program(tmp_path / "importers")
    site.finish(site.client.submit(Task("never served", queue_ms=2_000)).id)  # This lets more than run_ms pass in the cluster.
    (tmp_path / "imported").touch()
    assert result_of(site.finish(task)) == importer


def test_the_timeout_applies_after_the_import(site, tmp_path, slow_job):
    (tmp_path / "imported").touch()
    assert_failed(site.run(slow_job, "slow", retry=1, run_ms=300), "timeout")


def test_an_import_that_hangs_fails_the_attempt_and_ends_its_process(site, tmp_path, slow_job, monkeypatch):
    importer = abandon_import(site, tmp_path, slow_job)
    with monkeypatch.context() as patch:
        patch.setattr("taskquorum.agent.isolation.parent.IMPORT_S_MAX", 0)
        assert_failed(site.run(slow_job, "too late", retry=1), "timeout", "still importing")
    until(lambda: has_ended(importer), "the process's end")
    (tmp_path / "imported").touch()
    assert result_of(site.run(slow_job, "in time")) != importer


def test_a_task_does_not_wait_for_the_import_of_another_function(site, tmp_path, slow_job):
    abandon_import(site, tmp_path, slow_job)
    assert result_of(site.run(reads_program, {})) == "complete"


@pytest.mark.parametrize("slow_job", [2], indirect=True, ids=["two slots"])
def test_a_task_gets_the_process_that_has_begun_to_import_its_function(site, tmp_path, slow_job):
    importer = abandon_import(site, tmp_path, slow_job)
    site.run(reads_program, {})  # This leaves a second idle process.
    (tmp_path / "imported").touch()
    assert result_of(site.run(slow_job, "in time")) == importer
    assert (tmp_path / "runs").read_text() == "in time\n"


def test_a_failed_import_is_tried_again_for_the_next_attempt(site, tmp_path, slow_job):
    (tmp_path / "broken").touch()
    (tmp_path / "imported").touch()
    assert_failed(site.run(slow_job, "broken", retry=1), "ImportError", "the model is missing")
    (tmp_path / "broken").unlink()
    assert site.run(slow_job, "repaired", retry=1).succeeded


def test_a_cancel_does_not_wait_for_the_import(site, tmp_path, slow_job):
    task = site.submit(slow_job, "cancelled")
    importer = started_program(tmp_path / "importers")
    site.client.cancel(task, grace_ms=600_000)
    assert site.finish(task).status == "cancelled"
    (tmp_path / "imported").touch()
    assert result_of(site.run(slow_job, "next")) == importer
    assert (tmp_path / "runs").read_text() == "next\n"


def test_a_task_with_steps_cleans_up_after_a_cancel_during_the_import(site, tmp_path, slow_job, caplog):
    caplog.set_level(logging.INFO, "taskquorum.agent")
    (tmp_path / "imported").touch()
    task = site.submit(slow_job, "books")
    started_program(tmp_path / "importers")
    until(lambda: len((tmp_path / "importers").read_text().split()) == 2, "the second attempt's import")
    site.client.cancel(task)
    until(lambda: any("cancellation requested" in line for line in caplog.messages), "the agent's notice")
    (tmp_path / "imported").touch()
    assert site.finish(task).status == "cancelled"
    assert (tmp_path / "undone").exists()


def test_a_process_that_dies_while_importing_fails_one_attempt(site, tmp_path, slow_job):
    task = site.submit(slow_job, "crashed", retry=1)
    psutil.Process(started_program(tmp_path / "importers")).kill()
    assert_failed(site.finish(task), "process_died", "SIGKILL")
    (tmp_path / "imported").touch()
    assert site.run(slow_job, "in time", retry=1).succeeded
