"""Recorded inputs, step tracebacks and history files, which need no cluster."""

import asyncio
import json
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from pydantic import TypeAdapter, ValidationError

from taskquorum import Context, TaskFailed, step
from taskquorum.agent.step_inputs.recorded_inputs import INPUT_BYTES_MAX, of_values
from taskquorum.testing import InputRequired, TaskEnvironment, TaskHistory, replay

KEY = "sk-proj-" + "a1" * 20


def history_of(function: Any, status: str, **task: Any) -> TaskHistory:
    environment = TaskEnvironment()
    try:
        task["result"] = environment.run(function)
    except InputRequired:
        assert status == "input_required"
    return TaskHistory(
        {"id": "t", "task_type": "test", "status": status, **task}, {"items": environment.journal, "cluster_us": 0}
    )


def test_inputs_are_recorded_per_step_without_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VENDOR_API_KEY", "an-unusual-key-format")

    @dataclass
    class Settings:
        region: str
        hidden: str = field(repr=False)

    def call(api_key: str, prompt: str, **options: Any) -> None:
        options["messages"].append("changed by the step")

    @step(record_inputs=False)
    async def private(text: str) -> None: ...

    async def function(ctx: Context, data: Any) -> None:
        with ctx.record_inputs():
            options = {"headers": {"X-Api-Key": "k"}, "client": ctx, "settings": Settings("eu", "h"), "max_tokens": 5}
            await ctx.step("call", call, "k", f"{KEY} an-unusual-key-format https://u:p@host/", messages=["hi"], **options)
            await private("secret")
        await ctx.step("later", len, "text")

    environment = TaskEnvironment()
    environment.run(function)
    kwargs = {"messages": ["hi"], "headers": {"X-Api-Key": "***"}, "client": "<Context>", "settings": {"region": "eu"}}
    expected = {"args": ["***", "*** *** https://***@host/"], "kwargs": kwargs | {"max_tokens": 5}}
    assert [one["notes"].get("input") for one in environment.steps] == [expected, None, None]


@pytest.mark.parametrize("variable", ["VENDOR_API_KEY", "GITHUB_TOKEN", "PGPASSWORD", "AWS_SECRET_ACCESS_KEY"])
def test_a_secret_in_the_environment_is_masked_in_a_steps_error(variable, monkeypatch) -> None:
    monkeypatch.setenv(variable, secret := "an-unusual-key-format")
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", "accounts/service.json")

    def log_in():
        raise ValueError(f"{secret} is not in accounts/service.json")

    async def function(ctx, data):
        try:
            await ctx.step("log in", log_in)
        except ValueError as error:
            return await ctx.step("report", str, str(error))

    environment = TaskEnvironment()
    assert environment.run(function) == "*** is not in accounts/service.json"
    assert secret not in json.dumps(environment.journal)


@pytest.mark.parametrize(
    "error",
    [
        lambda: PermissionError(13, KEY),
        lambda: RuntimeError(ValueError(KEY)),
        lambda: ValueError({KEY: "revoked"}),
        lambda: ValueError("cannot reach http://host/get?key=private"),
        lambda: OSError(5, "cannot reach http://host/get?key=private"),
        lambda: ConnectionError(ValueError("no answer for /get?token=private")),
        lambda: TaskFailed("refused", "cannot reach postgres://user:private@host/db", retryable=False),
    ],
)
def test_a_handler_sees_the_same_masked_message_in_a_replay(error, monkeypatch) -> None:
    monkeypatch.setenv("VENDOR_TOKEN", KEY + "\n")

    def fail():
        raise error()

    async def function(ctx, data):
        try:
            await ctx.step("fail", fail)
        except (OSError, RuntimeError, ValueError, TaskFailed) as caught:
            return await ctx.step("report", str, str(caught))

    environment = TaskEnvironment(check_replay=True, fail_on_warnings=True)
    assert "***" in environment.run(function)
    assert not any(secret in json.dumps(environment.journal) for secret in (KEY, "private"))


def test_a_url_that_is_an_argument_of_an_exception_stays_usable() -> None:
    url = "https://host/file?signature=private"

    def redirect():
        raise LookupError(url)

    async def function(ctx, data):
        with pytest.raises(LookupError) as caught:
            await ctx.step("fetch", redirect)
        return caught.value.args == (url,)

    assert (environment := TaskEnvironment()).run(function) and "private" not in json.dumps(environment.journal)


def test_an_exception_that_cannot_be_changed_is_masked_in_its_record(monkeypatch) -> None:
    monkeypatch.setenv("VENDOR_TOKEN", KEY)

    async def function(ctx, data):
        with pytest.raises(ValidationError):
            await ctx.step("parse", lambda: TypeAdapter(int).validate_python(KEY))

    (environment := TaskEnvironment()).run(function)
    assert "***" in json.dumps(environment.journal) and KEY not in json.dumps(environment.journal)


@pytest.mark.parametrize("name", ["SecretAccessKey", "SessionToken", "dbPassword", "idToken", "PGPASSWORD"])
def test_a_secret_name_without_separators_is_masked(name: str) -> None:
    recorded = of_values({name: "private", "tokenizer": "public"})
    assert recorded is not None
    assert json.loads(recorded.text) == {name: "***", "tokenizer": "public"}


def test_large_and_odd_inputs_are_bounded() -> None:
    cycle: list[Any] = []
    cycle += [cycle] * 50
    for value in ("é\ud800" * 1_000_000, [{"text": "x" * 5_000}] * 10_000, cycle, dict.fromkeys(range(100_000), 1 << 70)):
        recorded = of_values({"args": [value, float("nan"), b"raw"]})
        assert recorded is not None
        assert recorded.is_cut
        assert len(recorded.text) <= INPUT_BYTES_MAX


def test_large_inputs_do_not_disturb_a_replay() -> None:
    async def function(ctx: Context, data: Any) -> int:
        with ctx.record_inputs():
            return sum([await ctx.step("count", len, letter * 5_000) for letter in "ab"])

    environment = TaskEnvironment(strict_replay=True)
    assert environment.run_with_crashes(function) == 10_000
    assert [one["name"] for one in environment.steps] == ["count", "count"]


def test_a_handled_error_keeps_its_traceback() -> None:
    def tool() -> None:
        raise ValueError(f"bad key {KEY}")

    async def function(ctx: Context, data: Any) -> None:
        with pytest.raises(ValueError, match="bad key"):
            await ctx.step("tool", tool)

    environment = TaskEnvironment()
    environment.run(function)
    lines = environment.steps[0]["error"]["details"]["traceback"].splitlines()
    assert [line.rpartition(" in ")[2] for line in lines if line.startswith("  File")] == ["tool"]
    assert lines[-1] == "ValueError: bad key ***"


def test_no_timeout_expires_while_a_replay_is_halted() -> None:
    async def function(ctx: Context, data: Any, halt_s: float = 0, limit_s: float = 3600) -> int:
        async with asyncio.timeout(None) as limit:
            first = await ctx.step("first", int, "1")
            limit.reschedule(asyncio.get_running_loop().time() + limit_s)
            time.sleep(halt_s)
            return first + await ctx.step("second", int, "2")

    async def halted(ctx: Context, data: Any) -> int:
        return await function(ctx, data, halt_s=1.5, limit_s=1)

    assert replay(history_of(function, "completed"), halted).result == 3


def test_a_step_that_waits_inside_is_not_run() -> None:
    calls = []

    async def function(ctx: Context, data: Any) -> None:
        async def tool() -> Any:
            calls.append(1)
            return await ctx.ask("Go on?")

        await ctx.step("tool", tool)

    history = history_of(function, "input_required")
    calls.clear()
    report = replay(history, function)
    assert (report.verdict, report.ending, calls) == ("same", "stopped", [])
    assert "inside the step 'tool' were not checked" in report.notes[0]


def test_another_error_of_the_same_type_is_pointed_out() -> None:
    async def function(ctx: Context, data: Any) -> None:
        raise KeyError("new")

    def notes(message: str) -> tuple[str, ...]:
        task = {"id": "t", "task_type": "test", "status": "failed", "error": {"code": "KeyError", "message": message}}
        return replay(TaskHistory(task, {"items": [], "cluster_us": 0}), function).notes

    assert notes("'new'") == ()
    assert "'old'" in notes("'old'")[0]


async def greet(ctx: Context, data: Any) -> str:
    return await ctx.step("greet", str.title, "zoë")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_that_windows_has_saved_is_read(tmp_path: Path, encoding: str) -> None:
    text = history_of(greet, "completed").to_json().decode()
    (tmp_path / "task.json").write_text(text, encoding=encoding, newline="\r\n")
    assert replay(tmp_path / "task.json", greet).result == "Zoë"


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"version": 2}, "its version is 2"),
        ({"format": None}, "not a JSON object with"),
        ({"journal": {"items": [{}], "cluster_us": 0}}, "/journal/items/0/name is missing"),
        ({"blobs": {"0" * 64: "YQ=="}}, "is damaged"),
    ],
)
def test_an_unusable_file_is_refused_with_its_cause(tmp_path: Path, change: dict[str, Any], cause: str) -> None:
    (tmp_path / "task.json").write_text(json.dumps(json.loads(history_of(greet, "completed").to_json()) | change))
    with pytest.raises(ValueError, match=cause):
        TaskHistory.load(tmp_path / "task.json")


def test_a_step_can_note_its_model_and_its_own_retries() -> None:
    async def function(ctx: Context, data: Any) -> None:
        async def ask() -> None:
            ctx.note_retry(waited_ms=7000)
            ctx.note_model("small", input_tokens=3)

        ctx.note_model("outside")
        await ctx.step("ask", ask)

    environment = TaskEnvironment()
    environment.run(function)
    [notes] = [one["notes"] for one in environment.steps]
    assert (notes["model"], notes["input_tokens"], notes["retries"]) == ("small", 3, 1)
    assert notes["waited_ms"] >= 7000 and "output_tokens" not in notes
