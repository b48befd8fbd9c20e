"""Checks that a misbehaving function fails only its own attempt, with a reason, while the agent and other tasks continue."""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from taskquorum import Agent, AsyncClient, Cancelled, Context, LeaseLost, ProblemError, Task, TaskFailed
from taskquorum.agent.worker import loop as agent_loop
from tests.support.cluster import Node
from tests.support.waiting import until

from .fake import fake_servers
from .fake_cluster import REFUSED
from .proxy import RecordingProxy
from .test_agent import ONCE, revoke, running


class Silent(Exception):
    def __str__(self) -> str:
        return str(self.reason)  # type: ignore[attr-defined]  # A common bug in user code.


async def exits_in_a_task(ctx: Context, data: Any) -> None:
    async def helper() -> None:
        sys.exit("nothing to do")

    await asyncio.create_task(helper())


async def group(ctx: Context, data: Any) -> None:
    async def fail(error: Exception) -> None:
        raise error

    async with asyncio.TaskGroup() as tasks:
        for error in data:
            tasks.create_task(fail(ValueError(error) if error != "key" else KeyError(error)))


async def cancelled_helper(ctx: Context, data: Any) -> None:
    helper = asyncio.create_task(asyncio.sleep(60))
    await asyncio.sleep(0)
    helper.cancel()
    await helper


def raising(error: BaseException) -> Any:
    def plain(ctx: Context, data: Any) -> None:
        raise error

    return plain


def raising_async(error: BaseException) -> Any:
    async def function(ctx: Context, data: Any) -> None:
        raise error

    return function


def endless(ctx: Context, data: Any) -> Any:
    return endless(ctx, data)


FAILURES: dict[str, tuple[Any, Any, str, str]] = {
    "exit": (raising(SystemExit("nothing to do")), None, "SystemExit", "called sys.exit(nothing to do)"),
    "async exit": (raising_async(SystemExit(2)), None, "SystemExit", "called sys.exit(2)"),
    "exit in a task": (
        exits_in_a_task,
        None,
        "SystemExit",
        "asyncio task started by the task function exited with sys.exit(nothing to do)",
    ),
    "interrupt": (raising(KeyboardInterrupt()), None, "KeyboardInterrupt", "KeyboardInterrupt"),
    "async interrupt": (raising_async(KeyboardInterrupt()), None, "KeyboardInterrupt", ""),
    "empty iterator": (lambda ctx, data: next(iter(())), None, "RuntimeError", "StopIteration"),
    "async empty iterator": (raising_async(StopIteration()), None, "RuntimeError", "StopIteration"),
    "generator exit": (raising(GeneratorExit()), None, "GeneratorExit", ""),
    "no text": (raising(Silent()), None, "Silent", "its __str__ method raised AttributeError"),
    "memory": (raising(MemoryError()), None, "MemoryError", "ran out of memory"),
    "recursion": (endless, None, "RecursionError", "recursion"),
    "cancelled helper": (cancelled_helper, None, "CancelledError", "awaited an asyncio task or future that was cancelled"),
    "one in a group": (group, ["a"], "ValueError", "a"),
    "two in a group": (group, ["a", "key"], "ExceptionGroup", "2 errors: ValueError: a; KeyError: 'key'"),
    "nul in an error": (raising(ValueError("a\0b\udc80")), None, "ValueError", "a\\x00b\\udc80"),
    "odd failure": (raising(TaskFailed("x" * 300, "y" * 9_000)), None, "x" * 254 + "…", "y" * 1_000),
    "bytes": (lambda ctx, data: {"raw": [b"x"]}, None, "result_not_json", "result at /raw/0: bytes cannot be encoded as JSON"),
    "half a pair": (lambda ctx, data: "a\udc80", None, "result_not_json", "lone surrogate at character 1"),
    "large": (lambda ctx, data: "x" * (64 << 20), None, "result_too_large", "the limit is 67108864"),
    "refused": (lambda ctx, data: REFUSED, None, "invalid", "invalid happened"),
    "checkpoint": (lambda ctx, data: ctx.save_checkpoint({"seen": object()}), None, "checkpoint_not_json", "at /seen"),
    "progress": (lambda ctx, data: ctx.progress(float("nan")), None, "ValueError", "from 0 to 1"),
}


@pytest.mark.parametrize("has_streams", [True, False], ids=["stream", "poll"])
async def test_a_failure_affects_only_its_own_attempt_and_has_a_reason(has_streams: bool) -> None:
    async with fake_servers(has_streams=has_streams) as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent = Agent(servers[0].url, slots=len(FAILURES) + 1)
        for name, (function, _, _, _) in FAILURES.items():
            agent.add(name, function)

        @agent.task
        async def neighbour(ctx: Context, data: Any) -> int:
            for step in range(10):
                await ctx.save_checkpoint(step)
                ctx.log(f"step {step}\0")
            return ctx.checkpoint

        async with running(agent):
            beside = await client.submit(Task("neighbour"))
            ids = {name: (await client.submit(Task(name, data))).id for name, (_, data, _, _) in FAILURES.items()}
            for name, (_, _, code, message) in FAILURES.items():
                error = (await client.wait(ids[name], timeout_s=20)).error
                assert error is not None, name
                assert error["code"] == code and message in error["message"], (name, error)
            assert (await client.wait(beside.id, timeout_s=10)).result == 9
        lines = [line["text"] for report in cluster.progress if report["task_id"] == beside.id for line in report.get("log", [])]
        assert lines == [f"step {step}\\x00" for step in range(10)]
        # The agent counts the rejected result as completed.
        assert (agent.counts.completed, agent.counts.failed) == (2, len(FAILURES) - 1)
        traces = [line["text"] for report in cluster.progress if report["task_id"] == ids["recursion"] for line in report["log"]]
        assert "RecursionError" in traces[-1] and "in endless" in traces[-1]


@asynccontextmanager
async def running_in_a_thread(agent: Agent) -> AsyncIterator[threading.Thread]:
    """Calls `run()` in a thread, which receives no signals, and ends it with `stop()` after the block."""
    thread = threading.Thread(target=agent.run, daemon=True)
    thread.start()
    try:
        yield thread
    finally:
        agent.stop()
        await asyncio.to_thread(thread.join, 30)
    assert not thread.is_alive()


async def test_the_agent_survives_a_function_that_disrupts_the_event_loop(
    monkeypatch: pytest.MonkeyPatch, url: str, client: AsyncClient
) -> None:
    monkeypatch.setattr(agent_loop, "DISRUPTED_S", 600.0)
    agent = Agent(url)

    @agent.task()
    async def exit_later(ctx: Context, data: Any) -> str:
        asyncio.get_running_loop().call_soon(sys.exit)
        await asyncio.sleep(0.01)
        return "done"

    @agent.task()
    async def stop_loop(ctx: Context, data: Any) -> str:
        asyncio.get_running_loop().stop()
        await asyncio.sleep(0.01)
        return "done"

    @agent.task()
    async def cancel_all(ctx: Context, data: Any) -> str:
        for task in asyncio.all_tasks():
            task.cancel()
        await asyncio.sleep(10)
        return "never"

    async with running_in_a_thread(agent):
        for kind, result in [("exit_later", "done"), ("stop_loop", "done"), ("cancel_all", None), ("exit_later", "done")]:
            assert (await client.submit(Task(kind, retry=ONCE), wait=True, timeout_s=10)).result == result, kind


@pytest.mark.parametrize("is_newest_first", [False, True], ids=["oldest first", "newest first"])
@pytest.mark.parametrize("spares_itself", [False, True], ids=["all", "all others"])
async def test_a_function_that_cancels_every_asyncio_task_runs_once_and_fails_no_other_task(
    is_newest_first: bool, spares_itself: bool, monkeypatch: pytest.MonkeyPatch, any_url: str
) -> None:
    """The asyncio tasks react in the order of their cancellation, which is random for a set, so the test fixes that order."""
    monkeypatch.setattr(agent_loop, "DISRUPTED_S", 600.0)
    async with AsyncClient(any_url) as client:
        agent, runs = Agent(any_url, slots=2), list[str]()

        @agent.task
        async def neighbour(ctx: Context, data: Any) -> str:
            if not runs:
                await asyncio.Event().wait()
            return "done"

        @agent.task
        async def cancel_all(ctx: Context, data: Any) -> str:
            runs.append(ctx.task_id)
            for task in sorted(
                asyncio.all_tasks(), key=lambda task: (len(task.get_name()), task.get_name()), reverse=is_newest_first
            ):
                if not spares_itself or task is not asyncio.current_task():
                    task.cancel()
            await asyncio.sleep(0.01)
            return "done"

        async with running_in_a_thread(agent):
            beside = await client.submit(Task("neighbour"))
            await client.wait(beside.id, until="running", timeout_s=30)
            culprit = await client.submit(Task("cancel_all", retry=ONCE), wait=True, timeout_s=30)
            assert (await client.wait(beside.id, timeout_s=30)).result == "done"
        assert (culprit.result or culprit["error"]["code"]) == ("done" if spares_itself else "CancelledError")
        assert runs == [culprit.id]


async def test_a_restart_does_not_undo_a_request_to_stop(monkeypatch: pytest.MonkeyPatch, url: str, client: AsyncClient) -> None:
    monkeypatch.setattr(agent_loop, "DISRUPTED_S", 600.0)
    agent = Agent(url)

    @agent.task
    async def cancel_all(ctx: Context, data: Any) -> None:
        agent.stop()
        for task in asyncio.all_tasks():
            task.cancel()

    async with running_in_a_thread(agent) as thread:
        assert (await client.submit(Task("cancel_all"), wait=True, timeout_s=30)).succeeded
        await asyncio.to_thread(thread.join, 30)
        assert not thread.is_alive()


async def test_run_inside_an_event_loop_suggests_serve() -> None:
    with pytest.raises(RuntimeError, match="Use `await agent"):
        Agent().run()


def test_an_invalid_task_type_or_isolation_is_rejected_at_registration() -> None:
    agent = Agent()
    for wrong, message in [("", "1 to 50"), ("x" * 51, "1 to 50"), (7, "must be a string, got 7")]:
        with pytest.raises((ValueError, TypeError), match=message):
            agent.task(wrong)(lambda ctx, data: None)  # type: ignore[call-overload]
    with pytest.raises(ValueError, match="isolation"):
        agent.task("x", isolation="container")(print)  # type: ignore[call-overload]


async def test_a_cancel_interrupts_an_async_function_unless_it_checks_ctx_cancelled(
    client: AsyncClient, proxy: RecordingProxy
) -> None:
    """`awaiting` gets CancelledError at once, `watching` returns a partial result, and `plain` waits on `ctx.stopping`."""
    agent, interrupted_after = Agent(proxy.url, slots=3), []

    @agent.task
    async def awaiting(ctx: Context, data: Any) -> None:
        ctx.progress(0)
        try:
            await asyncio.sleep(60)
        finally:
            interrupted_after.append(time.monotonic() - asked_at)
            await asyncio.sleep(0.01)  # Cleanup code may still await.
            ctx.log("cleaned up")

    @agent.task
    async def watching(ctx: Context, data: Any) -> list[str]:
        done: list[str] = []
        while not ctx.cancelled:
            done.append("page")
            ctx.progress(0)
            await asyncio.sleep(0.01)
        return done[:1]

    @agent.task
    def plain(ctx: Context, data: Any) -> None:
        ctx.progress(0)
        assert ctx.stopping.wait(60)
        with pytest.raises(Cancelled):
            ctx.check()
        ctx.wait(0)

    async with running(agent):
        ids = {kind: (await client.submit(Task(kind))).id for kind in ("awaiting", "watching", "plain")}
        await asyncio.to_thread(until, lambda: all(proxy.reported("progress", one) for one in ids.values()), "all tasks run")
        asked_at = time.monotonic()
        for task_id in ids.values():
            await client.cancel(task_id)
        states = {kind: await client.wait(task_id, timeout_s=10) for kind, task_id in ids.items()}
    assert states["awaiting"].status == states["plain"].status == "cancelled"
    assert states["watching"].result == ["page"]
    assert interrupted_after[0] < 0.5
    logs = [line["text"] for task_id in ids.values() for line in await client.logs(task_id)]
    assert logs == ["cleaned up"]


async def test_an_attempt_fails_when_its_run_timeout_expires() -> None:
    """Uses a fake server, because a real node enforces the timeout too and would hide a defect in the agent's timer."""
    async with fake_servers() as (_, servers), AsyncClient(servers[0].url) as client:
        agent = Agent(servers[0].url, slots=2)

        @agent.task
        async def awaiting(ctx: Context, data: Any) -> None:
            await asyncio.sleep(60)

        @agent.task
        def plain(ctx: Context, data: Any) -> None:
            ctx.wait(60)

        async with running(agent):
            ids = [(await client.submit(Task(kind, run_ms=50))).id for kind in ("awaiting", "plain")]
            errors = [(await client.wait(task_id, timeout_s=10)).error for task_id in ids]
        assert [error and error["code"] for error in errors] == ["timeout", "timeout"]


@pytest.mark.parametrize("has_streams", [True, False], ids=["stream", "poll"])
async def test_an_awaited_checkpoint_is_stored_in_the_cluster(has_streams: bool) -> None:
    """The stored value is the one at the time of the call, even if the object is changed afterwards."""
    async with fake_servers(has_streams=has_streams) as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent, seen = Agent(servers[0].url, slots=3), []

        @agent.task
        async def awaited(ctx: Context, data: Any) -> Any:
            pages = {1: "a"}
            saving = ctx.save_checkpoint(pages)
            pages[2] = "b"
            await saving
            seen.append(cluster.tasks[ctx.task_id]["checkpoint"])
            return ctx.checkpoint

        @agent.task
        def blocking(ctx: Context, data: Any) -> Any:
            ctx.save_checkpoint("plain").wait()
            seen.append(cluster.tasks[ctx.task_id]["checkpoint"])

        @agent.task
        async def refused(ctx: Context, data: Any) -> str:
            try:
                await ctx.save_checkpoint(REFUSED)
            except ProblemError as error:
                return str(error)
            return "saved"

        async with running(agent):
            assert (await client.submit(Task("awaited"), wait=True, timeout_s=10)).result == {"1": "a"}
            await client.submit(Task("blocking"), wait=True, timeout_s=10)
            assert "invalid" in (await client.submit(Task("refused"), wait=True, timeout_s=10)).result
        assert seen == [{"1": "a"}, "plain"]


async def test_waiting_for_the_checkpoint_of_a_lost_attempt_raises_lease_lost(
    url: str, client: AsyncClient, shared_node: Node
) -> None:
    agent, raised = Agent(url), threading.Event()

    @agent.task
    def late(ctx: Context, data: Any) -> None:
        revoke(shared_node, ctx.task_id)
        with pytest.raises(LeaseLost):
            while True:
                ctx.save_checkpoint(1).wait(10)
        raised.set()

    async with running(agent):
        await client.submit(Task("late"))
        assert await asyncio.to_thread(raised.wait, 10)


async def test_records_of_the_logging_module_go_to_the_log_of_their_task(
    caplog: pytest.LogCaptureFixture, url: str, client: AsyncClient
) -> None:
    agent = Agent(url, task_logs="INFO")

    @agent.task
    def talk(ctx: Context, data: Any) -> None:
        logging.getLogger("library").info("page %d", 7)
        logging.getLogger("library").debug("unseen")

    async with running(agent):
        task = await client.submit(Task("talk"), wait=True, timeout_s=10)
    lines = [(line["level"], line["text"]) for line in await client.logs(task.id)]
    assert lines == [("info", "library: page 7")]
