"""Checks that common mistakes in agent programs produce a message that explains how to fix them."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import textwrap
import time
from collections.abc import AsyncIterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

import taskquorum
from taskquorum import Agent, AsyncClient, Client, Task
from taskquorum.agent import mistakes
from taskquorum.agent.replay import branches
from taskquorum.testing import TaskEnvironment


async def fetch(page: int = 1, name: str = "", model: str = "") -> str:
    return f"{page}{name}{model}"


def run(source: str, **more: Any) -> Any:
    """Runs a program. If it defines a function named `task`, runs that as a task and returns its result."""
    names = {"Agent": Agent, "Client": Client, "Task": Task, "agent": Agent(), "fetch": fetch, "taskquorum": taskquorum}
    names |= {"asyncio": asyncio, "datetime": datetime, "time": time, "__name__": "program", **more}
    exec(textwrap.dedent(source), names)
    environment = TaskEnvironment(answers={"Pay?": False}, children={"child": 1})
    return environment.run(names["task"], {"page": 1}) if "task" in names else None  # type: ignore[arg-type]


def in_task(*lines: str) -> str:
    return "\n    ".join(["async def task(ctx, data):", *lines])


@pytest.fixture(autouse=True)
def reset_warnings() -> None:
    mistakes.warn_once.cache_clear()


ERRORS = {
    # Setting up the agent.
    "decorator on the class": ("@Agent.task\ndef f(ctx, data): ...", "Create an agent with `agent = Agent()`"),
    "agent as a decorator": ("@agent\ndef f(ctx, data): ...", "Use @agent.task to register a function"),
    "task type is a number": ("@agent.task(1)\ndef f(ctx, data): ...", "Use @agent.task or @agent.task('name')"),
    "swapped arguments of add": ("agent.add(fetch, 'fetch')", "Call agent.add('name', function)"),
    "add with a result": ("agent.add('f', str(1))", "Pass the function itself, without calling it"),
    "duplicate task type": ("agent.add('f', max); agent.add('f', min)", "give it another type with @agent.task('name')"),
    "no task types": ("agent.run()", "Register at least one with @agent.task"),
    "run inside an event loop": ("async def main(): agent.run()\nasyncio.run(main())", "Use `await agent.serve()`"),
    "slots from the environment": ("Agent(slots='4')", "Convert a string with int()"),
    "capabilities as a list": ("Agent(capabilities=['nlp'])", "must be a dictionary such as {'nlp': 0.8}"),
    "task type as name=": ("agent.task(name='f')", "The first argument of @agent.task names the task type"),
    "retries on the decorator": ("agent.task(retries=3)", "@agent.task(retry=3)"),
    "concurrency instead of slots": ("Agent(concurrency=4)", "Use Agent(slots=4)"),
    "misspelt option": ("Agent(slot=4)", "Use one of: servers, id, node_id, capabilities, slots"),
    "agent.step": ("agent.step", "the decorator @taskquorum.step"),
    "agent.submit": ("agent.submit", "Client().submit("),
    "current outside a task": ("taskquorum.current()", "Call it from a task function"),
    # The signature of a task function.
    "function without ctx": ("def task(data): ...", "Change task(data) to task(ctx, data)"),
    "fields as parameters": ("async def task(ctx, url, page): ...", "Change task(ctx, url, page) to task(ctx, data)"),
    "data before ctx": ("def task(data, ctx): return data['page']", "Change task(data, ctx) to task(ctx, data)"),
    "ctx.data": (in_task("ctx.data"), "The task's data is the function's second argument"),
    # Awaiting.
    "truth value without await": (in_task("if ctx.ask('Pay?'): return 'paid'"), "Put `await` before the call"),
    "step without await": (in_task("ctx.step('fetch', fetch)"), "the step 'fetch' was never awaited, so it did not run. Put"),
    "sleep without await": (in_task("ctx.sleep(30)"), "the sleep 'sleep' was never awaited, so it did not run. Put"),
    "result used without await": (in_task("return ctx.step('fetch', fetch)['page']"), "Put `await` before the call"),
    "result returned without await": (in_task("return ctx.step('fetch', fetch)"), "Put `await` before the call"),
    "await on log": (in_task("await ctx.log('hello')"), "Remove `await`"),
    "asyncio.run in an async task": (in_task("call = fetch(); call.close()", "asyncio.run(call)"), "use `await` instead"),
    "timeout without async": (in_task("with ctx.timeout(5): ..."), "Use `async with`"),
    "scope with async": (in_task("async with ctx.scope('a'): ..."), "Use `with` without `async`"),
    "lock without async": (in_task("with ctx.lock('a'): ..."), "Use `async with ctx.lock(...)`"),
    "plain @step in an async task": (in_task("taskquorum.step(lambda: 1)()"), "Make the step async"),
    # Steps.
    "step with a result": (in_task("await ctx.step('fetch', str(1))"), "not ctx.step('name', f(x))"),
    "step without a name": (in_task("await ctx.step(fetch)"), "Pass a name and then the function"),
    "step with arguments but no name": (in_task("await ctx.step(fetch, 2)"), "Write ctx.step('fetch', fetch, ...)"),
    "ctx.step as a decorator": (in_task("@ctx.step('f')", "def f(): ..."), "use @taskquorum.step"),
    "keyword called name": (in_task("await ctx.step('fetch', fetch, name='a')"), "kwargs={'name': value}"),
    "constant key of @step": (in_task("await taskquorum.step(key='a')(fetch)()"), "Write key=lambda"),
    "retry as a string": (in_task("await ctx.step('fetch', fetch, retry='3')"), "Use retry=3"),
    "estimate as a number": (in_task("await ctx.step('fetch', fetch, estimate=100)"), "such as {'tokens': 4000}"),
    "step result is not JSON": (in_task("await ctx.step('f', object)"), "Convert it to a dict"),
    "task result is not JSON": (in_task("return {'page': object()}"), "Convert it to a dict"),
    # The other methods of ctx.
    "sleep with a unit": (in_task("await ctx.sleep('5m')"), "must be a number of seconds, a timedelta or a datetime"),
    "sleep until a naive time": (in_task("await ctx.sleep(datetime(2100, 1, 1))"), "datetime.now(UTC)"),
    "deadline as a timestamp": (in_task("await ctx.ask('Pay?', deadline=1.8e9)"), "timedelta"),
    "call with a type and data": (in_task("await ctx.call('child', {})"), "ctx.call(Task('type', data))"),
    "call with a function": (in_task("await ctx.call(fetch)"), "Pass Task('type', data)"),
    "delay from Celery": (in_task("fetch.delay(1)"), "Use ctx.call(Task('type', data)) to run a child task"),
    "gather with steps": (in_task("call = ctx.now(); call.close()", "await ctx.gather(call)"), "use asyncio.gather"),
    "expand with one task": (in_task("await ctx.expand(Task('child'))"), "Write ctx.expand([Task('type', data)])"),
    "question is not a string": (in_task("await ctx.ask(data)"), "must be a string"),
    "assignment to checkpoint": (in_task("ctx.checkpoint = 1"), "Use ctx.save_checkpoint(value)"),
    "progress as a percentage": (in_task("ctx.progress(50)"), "Divide a percentage by 100"),
    "emit with a dictionary": (in_task("ctx.emit(data)"), "json.dumps()"),
    "cost in dollars": (in_task("ctx.add_cost(usd=0.02)"), "a smaller unit such as cents"),
    "cost without a unit": (in_task("ctx.add_cost(100)"), "such as tokens=100"),
}

WARNINGS = {
    "function without ctx": ("@agent.task\ndef f(data): ...", "Change f(data) to f(ctx, data)"),
    "data before ctx": ("@agent.task\ndef f(data, ctx): ...", "Change f(data, ctx) to f(ctx, data)"),
    "decorated method": ("class Jobs:\n @agent.task\n def f(self, ctx, data): ...", "agent.add('f', instance.f)"),
    "generator": ("@agent.task\nasync def f(ctx, data): yield 1", "stream text with ctx.emit"),
    "bid without a task type": ("@agent.bid\ndef f(call): ...", "Write @agent.bid('type')"),
    "sleep with a string": (in_task("await ctx.sleep('5')"), "Pass a number of seconds, such as 5."),
    "read without await": (in_task("if ctx.read('paid'): return"), "Put `await` before the call"),
    "read without .value": ("def task(ctx, data): bool(ctx.read('paid'))", "read the reply's .value"),
}


@pytest.mark.parametrize(("source", "advice"), ERRORS.values(), ids=ERRORS)
def test_the_error_names_the_fix(source: str, advice: str) -> None:
    with pytest.raises((taskquorum.TaskFailed, TypeError, ValueError, AttributeError, RuntimeError, LookupError)) as raised:
        run(source)
    assert advice in str(raised.value)


@pytest.mark.parametrize(("source", "advice"), WARNINGS.values(), ids=WARNINGS)
def test_the_program_runs_and_a_warning_names_the_fix(source: str, advice: str, caplog: pytest.LogCaptureFixture) -> None:
    run(source)
    assert advice in caplog.text


def test_blocking_the_event_loop_causes_one_warning(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(branches, "BLOCKING_S", 0.01)
    run(in_task("time.sleep(0.02)", "await ctx.now()", "time.sleep(0.02)"))
    assert caplog.text.count("Replace time.sleep with `await ctx.sleep(...)`") == 1


def test_the_synchronous_client_in_an_async_task_causes_a_warning(caplog: pytest.LogCaptureFixture, url: str) -> None:
    async def task(ctx: Any, data: Any) -> None:
        client.wait("00000000-0000-7000-8000-000000000000", timeout_s=5)

    with Client(url) as client, pytest.raises(taskquorum.TaskquorumError):
        TaskEnvironment(task_type="waits_with_client").run(task)
    assert "await ctx.call(" in caplog.text and "AsyncClient" in caplog.text


def test_keyword_arguments_of_a_step_reach_its_function() -> None:
    assert run(in_task("return await ctx.step('fetch', fetch, 2, model='m', kwargs={'name': 'n'})")) == "2nm"


def test_correct_functions_cause_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    run("""
        import functools
        def with_session(function):
            @functools.wraps(function)
            def wrapper(ctx, data): return function(ctx, data, "session")
            return wrapper
        agent.add("decorated", with_session(lambda ctx, data, session: 1))
        agent.add("partial", functools.partial(lambda session, ctx, data: 1, "session"))
        agent.add("default", lambda ctx, data, page=1: 1)
        agent.add("variadic", lambda *arguments: 1)
    """)
    assert not caplog.text


@pytest.mark.parametrize("checkpoint", [None, {"page": 1}])
def test_calling_the_checkpoint_suggests_save_checkpoint(checkpoint: Any) -> None:
    def calls_checkpoint(ctx: Any, data: Any) -> None:
        ctx.checkpoint(2)

    def calls_data(ctx: Any, data: Any) -> None:
        data(ctx.checkpoint)

    with pytest.raises(TypeError, match=r"Use ctx\.save_checkpoint\(value\)"):
        TaskEnvironment(checkpoint=checkpoint).run(calls_checkpoint)
    with pytest.raises(TypeError, match=r"not callable$"):
        TaskEnvironment(checkpoint=checkpoint).run(calls_data)


def test_other_errors_of_a_task_keep_their_message() -> None:
    with pytest.raises(TypeError, match=r"^wrong page$"):
        run(in_task("raise TypeError('wrong page')"))


def test_an_agent_without_an_address_reads_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TASKQUORUM_SERVER", raising=False)
    assert Agent().config.servers == "http://127.0.0.1:8080"
    monkeypatch.setenv("TASKQUORUM_SERVER", "http://127.0.0.1:1")
    assert Agent().config.servers == "http://127.0.0.1:1"
    assert Agent("http://127.0.0.1:8080").config.servers == "http://127.0.0.1:8080"


# ---- whole programs -----------------------------------------------------------------------------

WORKER = """
from taskquorum import Agent

agent = Agent(id="worker-1")
agent.add("greet", lambda ctx, data: "hello")
agent.add("count", lambda ctx, data: 1)
"""
GUARDED_RUN = 'if __name__ == "__main__":\n    agent.run()\n'
COMMANDS = {"script": ["worker.py"], "command": ["-m", "taskquorum", "agent", "worker:agent"]}


@contextlib.asynccontextmanager
async def started(folder: Path, source: str, arguments: list[str], url: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs Python in a folder that contains the source as worker.py, with the server's address in the environment."""
    (folder / "worker.py").write_text(source)
    pipe, environment = asyncio.subprocess.PIPE, {**os.environ, "TASKQUORUM_SERVER": url}
    process = await asyncio.create_subprocess_exec(
        sys.executable, *arguments, cwd=folder, env=environment, stdout=pipe, stderr=pipe
    )
    try:
        async with asyncio.timeout(60):
            yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


async def next_error_line(process: asyncio.subprocess.Process) -> str:
    assert process.stderr is not None
    return (await process.stderr.readline()).decode()


@pytest.mark.parametrize("arguments", COMMANDS.values(), ids=COMMANDS)
async def test_an_agent_reports_on_stderr_that_it_has_connected(arguments: list[str], tmp_path: Path, url: str) -> None:
    async with started(tmp_path, WORKER + GUARDED_RUN, arguments, url) as process:
        line = await next_error_line(process)
        assert line.rstrip().endswith(f"INFO connected to {url} and registered as worker-1; task types: count, greet")
        process.terminate()
        output, errors = await process.communicate()
        assert output == b"" and b"connected to" not in errors


@pytest.mark.parametrize(("level", "count"), [("INFO", 1), ("WARNING", 0)])
async def test_a_program_that_configures_logging_decides_whether_the_line_is_shown(
    level: str, count: int, tmp_path: Path, url: str, client: AsyncClient
) -> None:
    source = f"import logging\nlogging.basicConfig(level={level!r})\n{WORKER}{GUARDED_RUN}"
    async with started(tmp_path, source, COMMANDS["script"], url) as process:
        assert (await client.submit(Task("greet"), wait=True, timeout_s=50)).succeeded
        process.terminate()
        assert (await process.communicate())[1].count(b"connected to") == count


@pytest.mark.parametrize("arguments", COMMANDS.values(), ids=COMMANDS)
async def test_an_agent_without_a_server_suggests_dev_and_keeps_trying(arguments: list[str], tmp_path: Path) -> None:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{reserved.getsockname()[1]}"
        async with started(tmp_path, WORKER + GUARDED_RUN, arguments, url) as process:
            line = await next_error_line(process)
            assert url in line and "`taskquorum dev`" in line
            assert process.returncode is None


async def test_run_during_an_import_warns_connects_and_exits_on_the_first_signal(tmp_path: Path, url: str) -> None:
    source = WORKER + "agent.run()\n"
    async with started(tmp_path, source, COMMANDS["command"], url) as process:
        warning = await next_error_line(process)
        assert "'worker'" in warning and 'Move the call under `if __name__ == "__main__":`' in warning
        assert "connected to" in await next_error_line(process)
        process.terminate()
        _, errors = await process.communicate()
        assert process.returncode == 0 and b"connected to" not in errors


@pytest.mark.parametrize(("flags", "expected"), [([], 300), (["--grace", "5"], 5)])
def test_the_command_keeps_the_agents_grace_period_unless_it_is_given(flags, expected, tmp_path):
    (tmp_path / "patient.py").write_text(
        "from taskquorum import Agent\n"
        "agent = Agent(drain_grace_s=300)\n"
        "agent.add('work', lambda ctx, data: None)\n"
        "Agent.run = lambda self: print(int(self.config.drain_grace_s))\n"
    )
    command = [sys.executable, "-m", "taskquorum", "agent", "patient:agent", *flags]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == f"{expected}\n"
