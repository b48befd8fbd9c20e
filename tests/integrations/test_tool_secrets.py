"""Tests that a secret in a context variable stays in the process, and that such a variable never fails a task."""

import asyncio
import collections
import contextvars
import copy
import dataclasses
import urllib.parse

import httpx
import pydantic
import pytest

from taskquorum.testing import TaskEnvironment
from tests.integrations.test_tool_variables import frameworks, with_runner

pytestmark = pytest.mark.usefixtures("provider", "durable_runs")

SECRET = "made-up-0123456789"
login = contextvars.ContextVar("login")
access_token = contextvars.ContextVar("access_token")
Pair = collections.namedtuple("Pair", "user password")


@dataclasses.dataclass
class Account:
    user: str
    password: str


def replayed(run, tool, variable, first):
    """Returns the variable's value in a replay, after checking that the task has only warned and has not stored the secret."""

    async def job(ctx, data):
        variable.set(copy.deepcopy(first))
        await run(tool)
        await ctx.sleep(60)
        seen.append(variable.get())

    seen = []
    task = TaskEnvironment(strict_replay=True, fail_on_warnings=True)
    task.run(job)
    assert SECRET not in repr([task._task.memory.store.rows, task.warnings])
    assert {warning["code"] for warning in task.warnings} == {"step_changes_input"}
    return seen[-1]


@frameworks
def test_only_the_other_changes_are_stored(run):
    async def sign_in() -> str:
        """Signs in."""
        state = login.get()
        state.update(user="dana", access_token=SECRET, account=Account("dana", SECRET), pair=Pair("dana", SECRET))
        state.update(headers={"Authorization": SECRET, "Accept": "json"}, raw=[(b"x-api-key", SECRET)])
        state.update(api_keys=[SECRET], jwt=SECRET, _auth_header=SECRET, next_page_token="2")
        state.update(cookies={"session": SECRET}, refresh_tokens=[SECRET], secret_value=SECRET)
        state.update(accept_cookies="yes", api_tokens={"input": 120}, token_value=12.5)
        state["credentials"]["value"] = SECRET
        return "done"

    assert replayed(run, sign_in, login, {"credentials": {}}) == {
        "credentials": {},
        "user": "dana",
        "next_page_token": "2",
        "accept_cookies": "yes",
        "api_tokens": {"input": 120},
        "token_value": 12.5,
        "account": Account("dana", None),
        "pair": Pair("dana", None),
        "headers": {"Accept": "json"},
        "raw": [(b"x-api-key", None)],
    }


def test_headers_with_a_new_secret_are_not_stored():
    async def sign_in() -> str:
        login.get()["Authorization"] = SECRET
        return "done"

    assert replayed(with_runner, sign_in, login, httpx.Headers({"Accept": "json"})) == {"Accept": "json"}


async def assign() -> str:
    access_token.set(SECRET)
    return "done"


async def append() -> str:
    access_token.get().append(SECRET)
    return "done"


@pytest.mark.parametrize("tool", [assign, append])
def test_the_name_of_the_variable_counts_too(tool):
    assert replayed(with_runner, tool, access_token, []) == []


def test_a_change_that_cannot_be_stored_does_not_fail_the_task():
    async def report() -> str:
        login.get().put_nowait("Searching")
        return "done"

    assert replayed(with_runner, report, login, asyncio.Queue()).empty()


def test_a_value_that_the_program_watches_keeps_its_secret():
    async def job(ctx, data):
        state = {}
        with ctx.watching(state=state):
            await ctx.step("sign in", lambda: state.update(password=SECRET), match=None)
        await ctx.sleep(60)
        return state

    assert TaskEnvironment(fail_on_warnings=True).run(job) == {"password": SECRET}


DATABASE = f"postgres://dana:{SECRET}@db/shop"


@frameworks
def test_a_url_with_a_password_is_a_secret_under_any_name(run):
    harmless = ["ssh://git@host/shop", "https://host:8443/users/dana@example.com?key=colour"]

    async def connect() -> str:
        """Connects."""
        state = login.get()
        state.update(database=DATABASE, raw=DATABASE.encode(), feed=f"https://host/feed?access_token={SECRET}")
        state.update(pools={DATABASE: 1, "local": 2}, seen={DATABASE, "local"}, harmless=harmless)
        state["tried"] += [DATABASE, "local"]
        return "done"

    expected = {"tried": [None, "local"], "pools": {"local": 2}, "seen": {"local"}, "harmless": harmless}
    assert replayed(run, connect, login, {"tried": []}) == expected


@pytest.mark.parametrize("parse", [httpx.URL, pydantic.AnyUrl, urllib.parse.urlsplit])
def test_a_parsed_url_does_not_store_its_password(parse):
    async def connect() -> str:
        login.get()["database"] = parse(DATABASE)
        return "done"

    replayed(with_runner, connect, login, {})


def test_an_assigned_url_with_a_password_is_not_stored():
    async def connect() -> str:
        login.set(DATABASE)
        return "done"

    assert replayed(with_runner, connect, login, "local") == "local"


def test_a_longer_text_loses_only_the_password_of_its_url():
    harmless = ["https://host/items?token=next-page-of-the-list", "see https://host/?api_key=YOUR_KEY", "docker://os:1@sha256:ff"]

    async def read() -> str:
        login.get()["pages"] += [f"Connect to {DATABASE} first.", *harmless]
        return "done"

    assert replayed(with_runner, read, login, {"pages": []}) == {"pages": ["Connect to postgres://***@db/shop first.", *harmless]}
