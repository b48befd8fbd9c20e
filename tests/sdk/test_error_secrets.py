"""Checks that the errors of real HTTP clients and of commands are stored without their secrets, in steps and in tasks."""

import json
import subprocess
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import aiohttp
import httpx
import pytest
import requests

from taskquorum import Context, TaskFailed
from taskquorum.agent.runner.outcome import ended_by
from taskquorum.agent.step_errors.failures import decode_error
from taskquorum.common.secret_arguments import secrets_in, without_arguments
from taskquorum.common.secret_values import without_credentials
from taskquorum.testing import TaskEnvironment

SECRET = "correct-horse-battery"
SHORT = "horse"
URL_CASES = json.loads(Path(__file__).with_name("masked_urls.json").read_text())
"""The TypeScript SDK's tests read the same cases."""
REQUEST: dict[str, Any] = {"json": {"pin": SECRET}, "headers": {"X-Private": SECRET}}


class _Refusing(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        if self.path.startswith("/reset"):
            return
        self.send_response(400)
        self.send_header("Set-Cookie", f"id={SECRET}")
        self.send_header("Content-Length", "6")
        self.end_headers()
        self.wfile.write(b"locked")

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(scope="module")
def server_url() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), _Refusing) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://ann:{SECRET}@127.0.0.1:{server.server_port}"
        server.shutdown()


def caught(work: Callable[[], Any]) -> list[Any]:
    """Returns the error of the first attempt and of a replay, after checking that neither a step nor a task stores the secret."""
    seen: list[Exception] = []
    unhandled: list[Exception] = []

    async def handles(ctx: Context, data: Any) -> None:
        try:
            await ctx.step("call", work, match=None)
        except Exception as error:  # noqa: BLE001
            seen.append(error)
        await ctx.sleep(60)

    async def fails(ctx: Context, data: Any) -> None:
        try:
            await work()
        except Exception as error:  # noqa: BLE001
            unhandled.append(error)

    environment = TaskEnvironment()
    environment.run(handles)
    assert SHORT not in repr(environment.journal)
    TaskEnvironment().run(fails)
    ended = ended_by(unhandled[0])
    assert SHORT not in repr([ended.wire, ended.trace])
    return [seen[0], seen[-1]]


async def with_httpx(url: str) -> None:
    httpx.post(url, trust_env=False, **REQUEST).raise_for_status()


async def with_requests(url: str) -> None:
    with requests.Session() as session:
        session.trust_env = False
        session.post(url, timeout=10, **REQUEST).raise_for_status()


async def with_aiohttp(url: str) -> None:
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.post(url, **REQUEST)


@pytest.mark.parametrize("path", ["login", "reset"])
@pytest.mark.parametrize("post", [with_httpx, with_requests, with_aiohttp])
def test_a_failed_request_stores_no_secret(server_url: str, post: Any, path: str) -> None:
    async def work() -> None:
        await post(f"{server_url}/{path}?refresh_token={SECRET}")

    first, again = caught(work)
    assert isinstance(again, type(first))
    if path == "login":
        assert getattr(again, "response", again).status == 400


SCRIPT = 'echo "bad option $1" >&2; exit 3'
ARGUMENTS = ["sh", "-c", SCRIPT, "sh", f"--token={SECRET}", "--password", SHORT, f"postgres://ann:{SECRET}@db/shop"]


async def run_command() -> None:
    subprocess.run(ARGUMENTS, capture_output=True, check=True)


async def run_shell() -> None:
    subprocess.run(f"PGPASSWORD={SHORT} false --api-key '{SECRET} 2'", shell=True, check=True)


async def run_too_long() -> None:
    subprocess.run(["sh", "-c", "exec sleep 10", "--token", SECRET], timeout=0.05, check=True)


async def run_and_wrap() -> None:
    try:
        await run_command()
    except subprocess.CalledProcessError as error:
        raise TaskFailed("no_deploy", f"{error} {error.stderr}", retryable=False) from error


@pytest.mark.parametrize("work", [run_command, run_shell, run_too_long, run_and_wrap])
def test_a_failed_command_has_the_same_message_in_a_replay(work: Any) -> None:
    first, again = caught(work)
    assert str(again) == str(first)


def test_a_failed_command_keeps_its_attributes() -> None:
    for error in caught(run_command):
        assert error.cmd == ["sh", "***"]
        assert (error.returncode, error.stderr) == (3, b"bad option --token=***\n")
    assert SHORT in ARGUMENTS


def test_an_attribute_that_is_named_like_a_secret_is_kept_and_masked() -> None:
    async def work() -> None:
        error = PermissionError("no login")
        vars(error).update(user="ann", password=SECRET, auth=None, cookies={"id": SECRET}, credentials=[SECRET], secret=1234)
        raise error

    masked = {"password": "***", "auth": None, "cookies": {"id": "***"}, "credentials": ["***"], "secret": 0}
    assert vars(caught(work)[1]) == {"user": "ann", **masked}


def test_an_earlier_record_is_replayed_as_it_was_written() -> None:
    command = ["deploy", "--token", SECRET]
    attributes = {"returncode": 1, "cmd": command, "output": None, "stderr": None}
    details = {"classes": ["subprocess:CalledProcessError"], "args": [1, command], "attributes": attributes}
    error = decode_error({"code": "raised:subprocess:CalledProcessError", "details": details}, "call", None)
    assert str(error) == str(subprocess.CalledProcessError(1, command))


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        (["mysql", "-uadmin", "-phunter2"], ["mysql", "***"]),
        ((b"login", b"pw"), ["login", "***"]),
        (["mysql -phunter2"], ["mysql ***"]),
        ("  mysql -phunter2 shop", "mysql ***"),
        ("PGPASSWORD=hunter2 psql", "***"),
        (["true"], ["true"]),
        ("", ""),
    ],
)
def test_only_the_program_of_a_command_is_kept(command: Any, shown: Any) -> None:
    assert without_arguments(command) == shown


@pytest.mark.parametrize(
    ("command", "secrets"),
    [
        (["curl", "-u", "ann:one", "-H", "Authorization: Bearer two"], ["one", "two"]),
        ("""curl -d '{"user": "ann", "password": "p w"}'""", ["p w"]),
        ("curl -d user=ann&password=one -H 'X-Api-Key: two'", ["one", "two"]),
        ((b"login", b"--password", b"pw"), ["pw"]),
        (["docker", "run", "-u", "1000:1000", "--env=API_TOKEN=pw"], ["pw"]),
        ("psql --no-password shop --max-tokens 5 --token-file a.txt", []),
        (["kubectl", "get", "secret", "shop"], []),
        (["docker", "exec", "-u", "postgres:postgres", "db", "load", "--credentials", "service.json"], []),
    ],
)
def test_the_named_secrets_of_a_command_are_found(command: Any, secrets: list[str]) -> None:
    assert list(secrets_in(command)) == secrets


@pytest.mark.parametrize("case", URL_CASES, ids=lambda case: case["name"])
def test_masking_hides_a_urls_credentials_and_keeps_its_host(case: dict[str, str]) -> None:
    assert without_credentials(case["text"]) == case["masked"]


@pytest.mark.parametrize(
    "text",
    [
        "no https://host/items?key=blue&token=page2",
        "no ssh://git@host/repo",
        "no http://{host}:{port}/users/@me",
        "no docker://ubuntu:22.04@sha256:00ff",
        "[http://localhost:3000](mailto:ada@example.test) http://intranet:8080;ada@example.test",
    ],
)
def test_a_tasks_own_error_keeps_ordinary_urls(text: str) -> None:
    assert ended_by(ValueError(text)).wire["error"]["message"] == text


def test_a_tasks_own_error_loses_long_keys_in_urls() -> None:
    error = ValueError(f"no https://{SECRET}@host/items?key={SECRET}&password=pw")
    assert ended_by(error).wire["error"]["message"] == "no https://***@host/items?key=***&password=***"


def test_a_long_argument_with_many_names_is_masked() -> None:
    """A search from each name to the end of the argument would take hours."""
    harmless = ",".join(f"x{number}={number}" for number in range(100_000))
    assert list(secrets_in(["render", f"{harmless},token=pw"])) == ["pw"]
