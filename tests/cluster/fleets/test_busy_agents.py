"""Tests agents whose tasks record steps at the same time, or wait while a step is running."""

import asyncio
import signal
import sys
import threading

import pytest

from taskquorum import Task
from taskquorum.agent.replay import waits
from taskquorum.agent.runner import kept_functions
from tests.support.process import Process
from tests.support.replaying import HOUR, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def test_tasks_that_share_requests_get_their_own_records(site):
    barrier = asyncio.Barrier(20)

    async def together(number):
        await barrier.wait()
        return number

    async def work(ctx, data):
        return [await ctx.step("together", together, data + at) for at in range(3)]

    site.serve(work, slots=20)
    for data, task_id in [(data, site.submit(work, data)) for data in range(0, 60, 3)]:
        assert (
            result_of(site.finish(task_id)) == [one["result"] for one in site.client.steps(task_id)] == [data, data + 1, data + 2]
        )


@pytest.mark.parametrize("kind", ["signal", "question", "child"])
def test_an_outcome_reaches_a_working_task_without_a_poll(site, monkeypatch, kind):
    for name in ("POLL_FIRST_S", "POLL_MAX_S", "POLL_BESIDE_STREAM_S"):
        monkeypatch.setattr(waits, name, HOUR)
    may_end = threading.Event()

    def child(ctx, data):
        return may_end.wait(30)

    async def work(ctx, data):
        working = asyncio.ensure_future(ctx.step("think", asyncio.sleep, HOUR))
        ways = {"signal": ctx.wait_for_signal, "question": ctx.ask, "child": lambda _: ctx.call(site.task(child))}
        return await ways[kind]("go"), working.cancel()

    site.serve(work, child)
    task_id = site.submit(work)
    until(lambda: site.client.steps(task_id), "the task waits")
    may_end.wait(0.2)  # The agent reads the journal once after it has written the wait.
    may_end.set()
    if kind == "signal":
        site.client.signal("go", True, task_id=task_id)
    elif kind == "question":
        site.client.give_input(task_id, True)
    assert result_of(site.finish(task_id)) == [True, True]


@pytest.mark.parametrize(("data_bytes", "result_bytes", "runs"), [(0, 0, 1), (200_000, 0, 2), (0, 200_000, 2), (0, 2_000_000, 2)])
def test_waiting_functions_are_limited_by_their_bytes(site, monkeypatch, data_bytes, result_bytes, runs):
    monkeypatch.setattr(kept_functions, "KEPT_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(waits, "KEEP_FROM_ENTRIES", 0)
    started = []

    async def work(ctx, data):
        started.append(ctx.task_id)
        await ctx.step("read", "x".__mul__, result_bytes)
        await ctx.ask("Go?")

    first, _ = (site.reach(site.submit(work, "x" * data_bytes), "input_required").id for _ in range(2))
    result_of(site.finish(first, {"Go?": True}))
    assert started.count(first) == runs


@pytest.mark.parametrize(("slots", "runs"), [(1, 2), (2, 1)])
def test_an_agent_keeps_one_waiting_function_for_each_slot(site, monkeypatch, slots, runs):
    monkeypatch.setattr(kept_functions, "KEPT_MIN", 1)
    monkeypatch.setattr(waits, "KEEP_FROM_ENTRIES", 0)
    started = []

    async def work(ctx, data):
        started.append(ctx.task_id)
        await ctx.ask("Go?")

    site.serve(work, slots=slots)
    first, _ = (site.reach(site.submit(work), "input_required").id for _ in range(2))
    result_of(site.finish(first, {"Go?": True}))
    assert started.count(first) == runs


FORKING = """
import multiprocessing, sys, time, taskquorum

def work(ctx, data):
    (child := multiprocessing.get_context("fork").Process(target=time.sleep, args=(20,))).start()
    child.terminate()
    child.join()
    return child.exitcode

(agent := taskquorum.Agent(sys.argv[1])).add("fork", work)
agent.run()
"""


def test_terminating_a_forked_process_does_not_stop_the_agent(site, tmp_path):
    with Process([sys.executable, "-c", FORKING, site.cluster.url], tmp_path / "log"):
        for _ in range(3):
            assert site.client.submit(Task("fork"), wait=True, timeout_s=60).result == -signal.SIGTERM


POOLING = """
import asyncio, concurrent.futures, sys, taskquorum

def square(number):
    return number * number

def work(ctx, numbers):
    with concurrent.futures.ProcessPoolExecutor(2) as pool:
        return list(pool.map(square, numbers))

(agent := taskquorum.Agent(sys.argv[1])).add(sys.argv[2], work)
"""


@pytest.mark.parametrize(("kind", "start"), [("run", "agent.run()"), ("serve", "asyncio.run(agent.serve())")])
def test_a_process_pool_does_not_run_the_agent_of_a_script_again(site, tmp_path, kind, start):
    (script := tmp_path / "script.py").write_text(POOLING + start)
    with Process([sys.executable, str(script), site.cluster.url, kind], tmp_path / "log"):
        assert site.client.submit(Task(kind, [2, 3]), wait=True, timeout_s=60).result == [4, 9]
        assert sum(kind in agent["task_types"] for agent in site.client.agents().items) == 1
