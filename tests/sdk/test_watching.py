"""Tests that a replay repeats the changes of skipped steps to watched values, or that the task gets a warning."""

import asyncio
import copy
import enum
import io
import time
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, HttpUrl, SecretStr

from taskquorum import TaskFailed
from taskquorum.testing import TaskEnvironment

SHARED = []


class Size(enum.Enum):
    SMALL = 1


class Place(NamedTuple):
    row: int


class Item(BaseModel):
    name: str
    count: int = 1


@dataclass(slots=True)
class Cart:
    items: list = field(default_factory=lambda: [Item(name="tea"), Item(name="jam")])
    notes: dict = field(default_factory=lambda: defaultdict(list, a=[1], b=[2]))
    tags: set = field(default_factory=lambda: {"new"})
    recent: deque = field(default_factory=lambda: deque([1, 2], 2))
    other: Any = None


def run(job):
    task = TaskEnvironment(check_replay=False)
    return task.run(job), {one["code"] for one in task.warnings}


def changed_by(change, make=Cart):
    seen = []

    async def job(ctx, _):
        seen.append(cart := make())
        with ctx.watching(cart=cart):
            await ctx.step("change", lambda: change(cart) and None, match=None)
        await ctx.sleep(60)

    warnings = run(job)[1]
    return *seen, warnings


VALUES = [
    1 << 70,
    float("inf"),
    b"\xff",
    Decimal("1.10"),
    Size.SMALL,
    HttpUrl("https://example.com/a"),
    Place(2),
    frozenset([(1, 2)]),
    Counter("aa"),
    {1: Item(name="x")},
]


@pytest.mark.parametrize(
    "change",
    [
        lambda cart: cart.items.append(Item(name="milk")),
        lambda cart: cart.items.pop(0),
        lambda cart: cart.items.clear(),
        lambda cart: setattr(cart.items[1], "count", 3),
        lambda cart: cart.notes["c"].append(datetime(2026, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))),
        lambda cart: cart.notes.update(a=cart.notes.pop("a")),
        lambda cart: cart.tags.symmetric_difference_update({"new", "old"}),
        lambda cart: cart.recent.append(3),
        lambda cart: setattr(cart, "other", copy.deepcopy(VALUES)),
    ],
)
def test_a_change_is_repeated(change):
    first, replayed, warnings = changed_by(change)
    assert first == replayed
    assert repr(first) == repr(replayed) != repr(Cart())
    assert not warnings


def test_objects_keep_their_identity():
    _, cart, warnings = changed_by(lambda cart: setattr(cart, "other", [cart.items[0], new := {}, new, cart]))
    assert cart.other[0] is cart.items[0]
    assert cart.other[1] is cart.other[2]
    assert cart.other[3] is cart
    assert not warnings


@pytest.mark.parametrize("make", [io.StringIO, lambda: SecretStr("key"), lambda: "x" * 600_000])
def test_a_value_that_cannot_be_stored_fails_the_replay(make):
    with pytest.raises(TaskFailed, match="step_changes_input"):
        changed_by(lambda cart: cart.items.append(make()))


def test_a_change_inside_such_a_value_fails_the_replay():
    with pytest.raises(TaskFailed, match="step_changes_input"):
        changed_by(lambda cart: cart.other.write("a"), lambda: Cart(other=io.StringIO()))


def test_a_global_value_is_not_changed_again():
    assert changed_by(lambda cart: cart.append(1), lambda: SHARED) == ([1], [1], {"step_changes_input"})


def test_a_value_that_differs_in_the_replay_is_not_overwritten():
    carts = [{"n": 1}, {"n": 7}]
    with pytest.raises(TaskFailed, match="change_lost"):
        changed_by(lambda cart: cart.update(n=cart["n"] + 1), iter(carts).__next__)
    assert carts == [{"n": 2}, {"n": 7}]


def test_a_failed_step_of_a_plain_function_keeps_its_change_to_a_captured_variable():
    def job(ctx, _):
        total = 0

        def add():
            nonlocal total
            total += 1
            raise ValueError

        with ctx.watching(tool=add), pytest.raises(ValueError):
            ctx.step("add", add, match=None)
        ctx.sleep(60)
        return total

    assert run(job) == (1, set())


@pytest.mark.parametrize("asks", [False, True])
def test_parallel_steps_and_the_code_between_them(asks):
    seen = []

    async def job(ctx, _):
        log = []

        async def add(name):
            log.append(name)
            await (ctx.ask("Sure?", name="sure") if asks and name == "a" else asyncio.sleep(0))

        async def tool(name):
            with ctx.watching(log=log):
                await ctx.step("add", add, name, key=name, match=None)
            log.append(name.upper())

        await asyncio.gather(*map(tool, "abc"))
        seen.append(log)
        await ctx.sleep(60)

    task = TaskEnvironment(answers={"sure": True})
    if asks:
        with pytest.raises(TaskFailed, match="change_lost"):
            task.run(job)
    else:
        task.run(job)
        assert seen[0] == seen[1]
        assert sorted(seen[0]) == list("ABCabc")
        assert not task.warnings


def test_a_global_object_is_not_copied():
    _, cart, warnings = changed_by(lambda cart: setattr(cart, "other", SHARED))
    assert cart.other is SHARED
    assert not warnings


def test_a_change_by_code_that_a_timer_has_woken_is_not_made_twice():
    async def job(ctx, _):
        log, started, changed = [], asyncio.Event(), asyncio.Event()

        async def hook():
            await started.wait() if ctx.attempt == 1 else None
            await asyncio.to_thread(time.sleep, 0.05)
            log.append("hook")
            changed.set()

        async def tool():
            started.set()
            await changed.wait()

        with ctx.watching(log=log):
            await asyncio.gather(ctx.step("read", tool, match=None), hook())
        await ctx.sleep(60)
        return log

    with pytest.raises(TaskFailed, match="step_changes_input"):
        run(job)
