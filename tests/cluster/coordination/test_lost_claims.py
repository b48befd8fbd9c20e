"""Tests that an interrupted task either keeps its claims or reports that it has lost them."""

import asyncio
from collections import Counter

import pytest

from tests.support.fleet import fleet_of, sibling
from tests.support.waiting import TIMEOUT_S

pytestmark = pytest.mark.cluster


class Editor:
    """Appends lines to a document. The first model call for the line "one" fails once a rival is queued."""

    def __init__(self):
        self.lines = []
        self.calls = Counter()
        self.has_begun = asyncio.Event()
        self.has_rival = asyncio.Event()

    async def model(self, lines, line):
        self.calls[line] += 1
        if self.calls == {"one": 1}:
            self.has_begun.set()
            await self.has_rival.wait()
            raise ConnectionError("the model is overloaded")
        return [*lines, line]

    async def edit(self, ctx, line):
        lines = await ctx.step("read", lambda: list(self.lines), match=0)
        lines = await ctx.step("model", self.model, lines, line, match=lines)
        await ctx.step("write", lambda: setattr(self, "lines", lines), match=lines)

    async def race(self, fleet, rival=None, **options):
        first = await fleet.client.submit(fleet.task("edit", "one", writes=[f"{fleet.prefix}*"], **options))
        await asyncio.wait_for(self.has_begun.wait(), TIMEOUT_S)
        second = await fleet.client.submit(fleet.task("edit", "two", writes=[fleet.prefix], **rival or {}))
        self.has_rival.set()
        return [await fleet.client.wait(task.id, timeout_s=TIMEOUT_S) for task in (first, second)]


URGENT = {"priority": 9, "conflict_policy": "priority"}


@pytest.mark.parametrize("rival", [None, URGENT])
async def test_an_overtaken_task_completes_with_a_warning_that_names_the_writer(shared, rival):
    editor = Editor()
    async with fleet_of(shared, editor.edit, strict_replay=True) as fleet:
        first, second = await editor.race(fleet, rival, protect_claims=False)
        newest = (await fleet.client.conflicts(task=first.id)).items[0]
    [message] = [warning["message"] for warning in first.warnings if warning["code"] == "claim_lost"]
    assert first.succeeded and all(part in message for part in (fleet.prefix, second.id, "protect_claims=False"))
    assert newest["found"] == f"task {second.id} has used it since"


async def test_a_task_that_holds_nothing_while_it_waits_keeps_its_claims_through_a_retry(shared):
    editor = Editor()
    async with fleet_of(shared, editor.edit) as fleet:
        first, _ = await editor.race(fleet, hold_while_waiting=False)
    assert editor.lines == ["one", "two"] and first.warnings == []


async def test_a_concurrency_key_with_the_limit_one_loses_no_edit(shared):
    editor = Editor()
    async with fleet_of(shared, editor.edit) as fleet:
        tasks = [fleet.task("edit", line, concurrency={"key": fleet.prefix, "max": 1}) for line in ("one", "two")]
        first = await fleet.client.submit(tasks[0])
        await asyncio.wait_for(editor.has_begun.wait(), TIMEOUT_S)
        second = await fleet.client.submit(tasks[1])
        editor.has_rival.set()
        assert all([(await fleet.client.wait(task.id, timeout_s=TIMEOUT_S)).succeeded for task in (first, second)])
    assert editor.lines == ["one", "two"]


async def test_explain_says_that_an_urgent_rival_waits_because_of_protection(shared):
    async def work(ctx, data):
        await ctx.step("read", int)
        await ctx.ask("Go on?")

    async with fleet_of(shared, work) as fleet:
        holder = await fleet.client.submit(fleet.task("work", writes=[fleet.prefix]))
        await fleet.reaches(holder.id, "input_required")
        rival = await fleet.client.submit(fleet.task("work", writes=[fleet.prefix], **URGENT))
        why = (await fleet.client.explain(rival.id))["why"]
    assert (
        why == f"it is held back: waits for task {holder.id}, which writes {fleet.prefix} and protects its claims until it ends"
    )


@pytest.mark.parametrize(
    ("rival", "idempotent", "lines"),
    [(None, True, ["one", "two"]), (URGENT, False, ["one", "two"]), (URGENT, True, ["two", "one"])],
)
async def test_protected_claims_lose_no_edit(shared, rival, idempotent, lines):
    editor = Editor()
    async with fleet_of(shared, editor.edit) as fleet:
        first, _ = await editor.race(fleet, rival, idempotent=idempotent)
    assert editor.lines == lines and first.warnings == []


@pytest.mark.parametrize(("own", "lines"), [(True, ["one", "two"]), (None, ["one"])])
@pytest.mark.parametrize(("setting", "name"), [("protected_keys", "*"), ("protected_task_types", "edit")])
async def test_the_settings_exempt_a_task_without_its_own_option(shared, setting, name, own, lines):
    editor = Editor()
    async with fleet_of(shared, editor.edit) as fleet:
        assert shared.leader().call("PUT", "/settings", {"conflicts": {setting: {fleet.prefix + name: False}}}).status < 300
        await editor.race(fleet, protect_claims=own)
    assert editor.lines == lines


async def test_a_displaced_task_asks_again_and_keeps_its_effect(shared):
    document, payments = ["old"], []

    async def work(ctx, data):
        text = await ctx.step("read", "".join, document, match=0)
        await ctx.effect("pay", payments.append, 1, key="fee")
        return text, await ctx.ask("Go on?", schema={})

    async def rival(ctx, data):
        document[0] = "new"

    async with fleet_of(shared, work, rival, strict_replay=True) as fleet:
        task = await fleet.client.submit(fleet.task("work", writes=[fleet.prefix], protect_claims=True, idempotent=True))
        await fleet.reaches(task.id, "input_required")
        await fleet.run("rival", writes=[fleet.prefix], **URGENT)
        for answer in ("first", "second"):
            [question] = (await fleet.reaches(task.id, "input_required")).questions
            await fleet.client.give_input(task.id, answer, question=question["id"])
        assert (await fleet.client.wait(task.id, timeout_s=TIMEOUT_S)).result == ["new", "second"]
    assert payments == [1]


async def test_a_parent_does_not_overtake_its_own_child(shared):
    failures = []

    async def child(ctx, data):
        await ctx.step("read", int)
        if not failures:
            failures.append(ctx.task_id)
            raise ConnectionError

    async def parent(ctx, data):
        await asyncio.gather(ctx.call(sibling(ctx, "child", writes=[fleet.prefix], retry={"backoff_ms": 2500})), ctx.sleep(1.5))

    async with fleet_of(shared, parent, child) as fleet:
        states = [await fleet.run("parent", writes=[fleet.prefix]), await fleet.client.get(failures[0])]
    assert [(state.status, state.warnings) for state in states] == [("completed", [])] * 2


@pytest.mark.parametrize(
    ("pattern", "name", "is_covered"),
    [
        ("src/**/*.py", "src/a.py", True),
        ("src/**/a.py", "src/deep/a.py", True),
        ("a.{c,h}", "a.h", True),
        ("a.{c,h}", "a.o", False),
        ("{src,doc{s,}}/*", "docs/a", True),
        ("part{1..9}", "part7", True),
        ("x" + "{a,b}" * 40, "x" + "ab" * 20, True),
    ],
)
async def test_a_shell_pattern_claims_what_a_shell_would_match(shared, pattern, name, is_covered):
    async def work(ctx, data):
        return None

    async with fleet_of(shared, work) as fleet:
        holder = await fleet.client.submit(fleet.task("nobody runs this", writes=[fleet.prefix + pattern]))
        rival = await fleet.run("work", writes=[fleet.prefix + name], conflict_policy="reject")
        await fleet.client.cancel(holder.id)
    assert rival.succeeded is not is_covered


async def test_a_narrow_exception_does_not_unprotect_a_wide_claim(shared):
    editor = Editor()
    async with fleet_of(shared, editor.edit) as fleet:
        keys = {f"{fleet.prefix}*": True, f"{fleet.prefix}tmp/*": False}
        assert shared.leader().call("PUT", "/settings", {"conflicts": {"protected_keys": keys}}).status < 300
        await editor.race(fleet)
    assert editor.lines == ["one", "two"]


async def test_a_task_that_starts_again_asks_before_it_pays_under_a_new_key(shared):
    payments = []

    async def work(ctx, data):
        await ctx.effect("pay", payments.append, 1, key=str(await ctx.uuid()))
        await ctx.ask("Go on?")

    async def rival(ctx, data):
        return None

    async with fleet_of(shared, work, rival, strict_replay=True) as fleet:
        task = await fleet.client.submit(fleet.task("work", writes=[fleet.prefix], protect_claims=True, idempotent=True))
        await fleet.reaches(task.id, "input_required")
        await fleet.run("rival", writes=[fleet.prefix], **URGENT)
        await fleet.client.give_input(task.id, True)
        [question] = (await fleet.reaches(task.id, "input_required")).questions
    assert "'pay'" in question["prompt"] and payments == [1]


@pytest.mark.parametrize(
    ("has_rival", "options", "error", "lines"),
    [
        (False, {}, None, ["one"]),
        (True, {}, "claim_lost", ["two"]),
        (True, {"writes": ["unrelated"]}, "claim_lost", ["two"]),
        (True, {"idempotent": True}, None, ["two", "one"]),
        (True, {"protect_claims": False}, None, ["one"]),
    ],
)
async def test_a_manual_retry_notices_that_another_task_has_had_its_concurrency_key(shared, has_rival, options, error, lines):
    editor = Editor()
    editor.has_rival.set()
    async with fleet_of(shared, editor.edit) as fleet:
        concurrency = {"key": fleet.prefix, "max": 1}
        first = await fleet.run("edit", "one", concurrency=concurrency, retry={"max_attempts": 1}, **options)
        if has_rival:
            assert (await fleet.run("edit", "two", concurrency=concurrency)).succeeded
        await fleet.client.retry(first.id)
        first = await fleet.client.wait(first.id, timeout_s=TIMEOUT_S)
    assert (first.error and first.error["code"], editor.lines) == (error, lines)


async def test_a_task_that_holds_nothing_while_it_waits_keeps_its_lock_through_a_retry(shared):
    editor = Editor()

    async def edit(ctx, line):
        async with ctx.lock(fleet.prefix):
            await editor.edit(ctx, line)

    async with fleet_of(shared, edit) as fleet:
        first = await fleet.client.submit(fleet.task("edit", "one", hold_while_waiting=False, retry={"backoff_ms": 1000}))
        await asyncio.wait_for(editor.has_begun.wait(), TIMEOUT_S)
        second = await fleet.client.submit(fleet.task("edit", "two"))
        await fleet.reaches(second.id, "running")
        editor.has_rival.set()
        states = [await fleet.client.wait(task.id, timeout_s=TIMEOUT_S) for task in (first, second)]
    assert (editor.lines, [state.warnings for state in states]) == (["one", "two"], [[], []])
