"""Reruns plain programs that a real node has recorded. tests/integrations/test_rerun.py has the model calls."""

import asyncio
import contextlib
import dataclasses
import json
import subprocess
import sys
import threading
import uuid

import pytest

from taskquorum import Agent, StepFailed, Task, TaskFailed, current
from taskquorum.testing import LocalCluster, ReplayMismatch, TaskEnvironment, replay, rerun

pytestmark = pytest.mark.cluster

CALLS = []
CODE = {}
agent = Agent(slots=10)


def act(*arguments):
    CALLS.append(arguments)
    return list(arguments)


async def slow(seconds):
    await asyncio.sleep(seconds)
    return seconds


def breaks():
    CALLS.append("breaks")
    raise KeyError("gone")


@agent.task
async def refund(ctx, order):
    await ctx.step("lookup", act, CODE.get("order", order), key=CODE.get("key"))
    if "skips" not in CODE:
        await ctx.effect("pay", act, CODE.get("amount", 5), match=order)
    return CODE.get("result", "paid")


@agent.task
async def parent(ctx, _):
    return await ctx.gather(Task("refund", order) for order in CODE.get("orders", (1, 2)))


@agent.task
async def nested(ctx, _):
    async def outer():
        try:
            return await current().effect("pay", act, CODE.get("amount", 5))
        except BaseException:  # noqa: BLE001
            return await current().effect("undo", act)

    return await ctx.step("outer", outer)


@agent.task
async def asks(ctx, _):
    async with ctx.timeout(3600):
        return await ctx.ask(CODE.get("prompt", "May I?"), name="may", match=None, schema={})


@agent.task
async def defaults(ctx, _):
    if "pays_first" in CODE:
        await ctx.effect("pay", act)
    await ctx.ask("Pay?", deadline=0.1, otherwise=CODE.get("otherwise", False), schema=CODE.get("schema"))
    if "pays_first" not in CODE:
        await ctx.effect("pay", act)
    return [CODE.get("result", True)]


@agent.task(retry=1)
async def retried(ctx, _):
    await ctx.step("act", act)
    assert ctx.attempt > 1
    await ctx.step("act", act)


@agent.task(retry=1, timeout=0.1)
async def times_out(ctx, _):
    await ctx.step("slow", slow, 60)


@agent.task
async def captures(ctx, _):
    payment = {"amount": CODE.get("amount", 5)}
    await ctx.effect("pay", lambda: act(payment), match=CODE.get("order", 1))
    await ctx.effect("mail", act, key=CODE.get("key", "a"), match=None)
    await ctx.call(Task("refund", 1))


@agent.task
async def races(ctx, _):
    steps = [ctx.step("slow", slow, seconds) for seconds in (0.2, 0.0, 0.1)]
    order = [await one for one in asyncio.as_completed(steps)]
    with contextlib.suppress(TimeoutError):
        async with ctx.timeout(0.1):
            await ctx.ask("Anybody?")
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(ctx.step("slow", slow, 60), 0.1)
    return order


@agent.task
def plain(ctx, _):
    ctx.sleep(CODE.get("sleep", 0.01))
    ctx.add_cost(money=5)
    ctx.spend(money=5)
    return [ctx.now(), ctx.uuid(), ctx.random(), ctx.random(), ctx.step("act", act, ctx.read("setting")), ctx.task_id]


@agent.task(retry=1)
async def fails(ctx, _):
    await ctx.step("breaks", breaks)


@agent.task
async def handles(ctx, _):
    with contextlib.suppress(KeyError):
        await ctx.step("breaks", breaks)
    try:
        await ctx.call(Task("fails"))
    except StepFailed as error:
        return [error.code, error.child_id]
    raise TaskFailed("unexpected", "the child has not failed")


@agent.task
async def large(ctx, _):
    return await ctx.step("large", lambda: uuid.uuid4().hex * 100_000)


@agent.task
async def keyed(ctx, _):
    await ctx.step("act", act, key=CODE.get("key", "a"))


@agent.task
async def unmatched(ctx, _):
    await ctx.step("act", act, 1, match=None)


@agent.task
async def forgets(ctx, _):
    for count in range(ctx.checkpoint or 0, 2):
        await ctx.step("act", act, count)
        await ctx.save_checkpoint(count + 1, forget_steps=True)


@agent.task
async def expands(ctx, _):
    await ctx.expand([Task("refund", 1)])


@pytest.fixture(scope="module")
def node():
    with LocalCluster() as local:
        local.client.kv_put("setting", 3)
        local.start_agent(agent)
        yield local


@pytest.fixture(scope="module")
def recorded(node):
    ids = {name: node.client.submit(Task(name, 1)).id for name in agent.functions}
    node.wait_for(ids["asks"], "input_required")
    node.client.give_input(ids["asks"], "yes")
    node.wait_for(ids["retried"], "failed")
    node.client.retry(ids["retried"])
    for task_id in ids.values():
        node.client.wait(task_id, timeout_s=60)
    return ids


@pytest.fixture
def again(node, recorded):
    def run(name, code=(), **options):
        CALLS.clear()
        CODE.update(code)
        return rerun(recorded[name], agent, max_cost=0, client=node.client, **options).tasks[0]

    yield run
    CODE.clear()


@pytest.mark.parametrize(
    "name",
    [
        "refund",
        "parent",
        "nested",
        "asks",
        "races",
        "plain",
        "fails",
        "handles",
        "large",
        "keyed",
        "defaults",
        "retried",
        "captures",
    ],
)
def test_unchanged_code_is_the_same_and_runs_no_step(again, name):
    task = again(name)
    assert (task.verdict, task.reason, task.detail, task.spent, CALLS) == ("same", "", "", {}, [])


@pytest.mark.parametrize(
    ("name", "code", "verdict", "text"),
    [
        ("refund", {"key": "other"}, "same", ""),
        ("plain", {"sleep": 86_400}, "same", ""),
        ("parent", {"orders": (2, 1)}, "same", ""),
        ("refund", {"result": "done"}, "different", '"paid" is now "done"'),
        ("parent", {"result": "done"}, "different", '["done","done"]'),
        ("refund", {"skips": True}, "different", "effect no longer happens pay"),
        ("parent", {"skips": True}, "different", "effect no longer happens pay"),
        ("refund", {"order": 7}, "stopped", "lookup(7)"),
        ("refund", {"amount": 99}, "stopped", "pay(99)"),
        ("parent", {"orders": (3, 1)}, "stopped", "lookup(3)"),
        ("parent", {"orders": (1, 2, 3)}, "stopped", "the child 'refund' has no"),
        ("asks", {"prompt": "All of it?"}, "stopped", "All of it?"),
        ("keyed", {"key": "b"}, "stopped", "act()"),
        ("defaults", {"otherwise": True}, "stopped", "Pay?"),
        ("defaults", {"schema": {"type": "integer"}}, "stopped", "Pay?"),
        ("defaults", {"pays_first": True}, "different", "no longer waits"),
        ("defaults", {"result": 1}, "different", "[true] is now [1]"),
        ("times_out", {}, "not_checked", "out of time"),
        ("captures", {"amount": 99}, "stopped", "pay()"),
        ("captures", {"order": 2}, "stopped", "pay()"),
        ("captures", {"key": "b"}, "stopped", "mail()"),
        ("captures", {"result": "done"}, "different", "in the child"),
        ("unmatched", {}, "not_checked", "no digest"),
        ("forgets", {}, "not_checked", "forget_steps"),
        ("expands", {}, "not_checked", "ctx.expand"),
    ],
)
def test_a_change_gets_its_verdict_and_runs_no_step(again, name, code, verdict, text):
    task = again(name, code)
    assert (task.verdict, CALLS) == (verdict, []), task
    assert text in f"{task.reason} {task.detail}"


def test_options_run_steps_but_never_effects(again):
    names = ["lookup", "outer", "pay", "undo"]
    assert (again("refund", allow=names).verdict, CALLS) == ("same", [])
    assert (again("refund", redo=names).verdict, CALLS) == ("same", [(1,)])
    assert (again("nested", redo=names).verdict, CALLS) == ("same", [])
    assert (again("refund", {"order": 7, "amount": 99}, allow=names).detail, CALLS) == ("pay(99)", [(7,)])
    assert (again("nested", allow=names, redo=names).detail, CALLS) == ("pay(99)", [])


def test_the_digest_of_an_effect_reads_no_property_and_ends_in_a_cycle():
    @dataclasses.dataclass
    class Row:
        others: list

        def __getattribute__(self, name):
            reads.append(name)
            return super().__getattribute__(name)

    async def pays(ctx, _):
        return await ctx.effect("pay", len, rows, match=1)

    reads = []
    rows = []
    rows += [Row(rows) for _ in range(30)]
    assert (TaskEnvironment().run(pays), reads) == (30, [])


def test_a_misspelt_redo_fails_the_check(node, recorded):
    with pytest.raises(ReplayMismatch, match="lokup has matched no step"):
        rerun(recorded["refund"], agent, max_cost=0, client=node.client, redo=["lokup"]).check()


async def test_a_history_that_lacks_something_is_never_the_same(node, recorded):
    histories = {name: await asyncio.to_thread(node.client.history, task_id) for name, task_id in recorded.items()}
    for row in histories["refund"].journal["items"]:
        row["notes"] = {"fingerprint": "as-TypeScript-writes-1"}
    lacking = [
        dataclasses.replace(histories["large"], blobs={}),
        dataclasses.replace(histories["plain"], keys={}),
        histories["refund"],
        histories["parent"],
    ]
    report = rerun(lacking, agent, max_cost=0)
    assert [task.verdict for task in report.tasks] == ["not_checked"] * 3 + ["stopped"]
    with pytest.raises(ReplayMismatch, match="lacks a blob"):
        report.check()


def test_the_command_reports_and_writes_nothing_to_the_cluster(node, recorded, tmp_path):
    (tmp_path / "changed.py").write_text("async def keyed(ctx, _):\n    print('noise')\n    return '<b>größer</b>'\n", "utf-8")
    before = node.client.list().items

    def command(*options):
        line = [sys.executable, "-m", "taskquorum", "rerun", "--server", node.url, "changed:keyed", "--type", "keyed", *options]
        return subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)

    assert "--max-cost" in command().stderr
    assert command("--max-cost", "1 USD", "--until", "7d").returncode == 4
    ran = command("--max-cost", "1 USD", "--since", "7d", "--json", "--html", "page.html")
    assert ran.returncode == 3, ran.stderr
    assert [item["new_result"] for item in json.loads(ran.stdout)["items"]] == ["<b>größer</b>"]
    page = (tmp_path / "page.html").read_text("utf-8")
    assert "&lt;b&gt;größer" in page and "<b>größer" not in page
    assert (tmp_path / "page.html").stat().st_mode & 0o777 == 0o600
    assert node.client.list().items == before


def test_a_task_that_has_caught_its_cancellation_is_not_taken_for_changed_code(node):
    began = threading.Event()

    async def hang():
        began.set()
        await asyncio.sleep(3600)

    async def catches(ctx, _):
        try:
            return await ctx.step("hang", hang)
        except asyncio.CancelledError:
            return "partial"

    catching = Agent(strict_replay=True)
    catching.add("catches", catches)
    node.start_agent(catching)
    task_id = node.client.submit(Task("catches")).id
    assert began.wait(60)
    node.client.cancel(task_id)
    assert node.client.wait(task_id, timeout_s=60).result == "partial"
    report = replay(node.client.history(task_id), catching)
    assert (report.verdict, report.result) == ("same", "partial")
    assert "was stopped" in rerun(task_id, catching, max_cost=0, client=node.client).tasks[0].reason
