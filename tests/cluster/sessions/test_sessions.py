"""Tests sessions on a real node: the order of turns, their state and items, and deletion."""

import asyncio
import contextlib
import dataclasses
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from typer.testing import CliRunner

from taskquorum import Agent, Cancelled, ConflictError, Dag, InvalidError, NotFoundError, ProblemError, Task, TaskFailed
from taskquorum.cli.commands import application_for
from taskquorum.testing import MemorySession, TaskEnvironment, replay
from tests.support import isolated_programs
from tests.support.replaying import HOUR, assert_failed, assert_warned, flaky, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.fixture
def name(site):
    return f"{site.prefix}Ünï/code ?%"


async def chat(ctx, text):
    earlier = await ctx.session.items(last=2)
    reply = await ctx.step("reply", lambda: f"{text}!")
    ctx.session.append(text, reply)
    ctx.session.set_state((await ctx.session.state() or 0) + 1)
    return earlier


async def waits(ctx, text):
    ctx.session.append(text)
    return await ctx.ask("Go on?")


def test_turns_keep_their_order_through_failures_sleeps_and_children(site, name):
    model = flaky(2)

    async def child(ctx, data):
        return bool(ctx.session)

    async def turn(ctx, number):
        seen = await ctx.session.items()
        ctx.session.append(number)
        if number == 0:
            await ctx.step("reply", model)
        elif number == 1:
            await ctx.sleep(HOUR)
        elif number == 2:
            assert await ctx.call(site.task(child)) is False
        elif number == 3:
            raise TaskFailed("refused", retryable=False)
        return seen

    site.serve(turn, child)
    ids = [site.submit(turn, number, session=name, priority=number) for number in range(6)]
    tasks = [site.finish(task_id) for task_id in ids]
    assert [task.result for task in tasks] == [[], [0], [0, 1], None, [0, 1, 2], [0, 1, 2, 4]]
    assert site.client.session_items(name) == [0, 1, 2, 4, 5]
    assert [task.id for task in site.client.search(session=name)] == ids[::-1]
    assert tasks[0]["session"] == name


def test_a_client_reads_the_state_and_the_new_items(site, name):
    assert [result_of(site.run(chat, text, session=name)) for text in "ab"] == [[], ["a", "a!"]]
    shown, items = site.client.session(name), site.client.session_items(name)
    assert (shown["state"], shown["item_count"], shown["turns"], shown["current_turn"]) == (2, 4, 2, None)
    site.run(chat, "c", session=name)
    assert site.client.session_items(name, after=items.last_number) == ["c", "c!"]
    assert site.client.session_items(name, last=3) == ["b!", "c", "c!"]
    assert site.client.session_items(name, last=0) == []
    assert name in [one["id"] for one in site.client.sessions()]


def test_a_client_pages_back(site, name):
    async def fill(ctx, first):
        ctx.session.append(*range(first, first + 1000))
        ctx.session.keep(1990)

    for first in (1, 1001):
        site.run(fill, first, session=name)
    page = site.client.session_items(name, last=1500, before=1900)
    assert (page, page.first_number) == (list(range(400, 1900)), 400)
    assert site.client.session_items(name, before=1500) == list(range(11, 1500))
    assert site.client.session_items(name, after=20, before=23) == [21, 22]
    for before, expected in ((0, []), (5, []), (12, [11]), (9999, [1999, 2000])):
        assert site.client.session_items(name, last=2, before=before) == expected


def test_a_session_lists_the_turns_after_its_newest_completed_one(site, name):
    site.run(chat, "a", session=name)
    assert site.client.session(name)["recent_turns"] == []
    ids = [site.client.submit(Task("without-agent", session=name)).id for _ in range(2)]
    site.client.cancel(ids[0])
    assert site.client.session(name)["recent_turns"] == ids


def test_an_export_has_the_items_that_were_not_copied_until_they_change(site, name, tmp_path):
    def count(ctx, data):
        return len(ctx.session.items(last=1, copy=False)[0])

    async def edit(ctx, data):
        ctx.session.drop_last()
        ctx.session.append("other")

    site.serve(chat, count, edit)
    site.run(chat, "marker", session=name)
    turn = site.run(count, session=name)
    assert result_of(turn) == 7 and "marker" not in str(site.client.steps(turn.id))
    site.client.history(turn.id).save(tmp_path / "turn.json")
    site.run(edit, session=name)
    assert replay(tmp_path / "turn.json", count).verdict == "same"
    report = replay(site.client.history(turn.id), count)
    assert report.verdict == "incomplete" and "items 2 to 2, which have been edited" in report.summary


def test_a_plain_function_converts_the_items_and_the_state(site, name):
    @dataclasses.dataclass
    class Note:
        text: str

    def plain(ctx, text):
        found = ctx.session.items(returns=list[Note]), ctx.session.state(returns=Note)
        ctx.session.append(Note(text))
        ctx.session.set_state(Note(text))
        return found == ([Note("a")], Note("a"))

    assert [result_of(site.run(plain, text, session=name)) for text in "ab"] == [False, True]


@pytest.mark.parametrize("size", [10, 3 << 20])
def test_an_isolated_function_stores_blobs_and_large_items(site, name, size):
    agent = Agent(site.cluster.url)
    agent.task(site.prefix + "turn", isolation="process")(isolated_programs.turn)
    site.cluster.start_agent(agent)
    site._agents.append(agent)
    tasks = [site.run(isolated_programs.turn, size, session=name) for _ in range(2)]
    assert [result_of(task) for task in tasks] == [name, name]
    for task in tasks:
        site.client.delete_task(task.id)
    first, _ = site.client.session_items(name)
    assert (len(first["text"]), first["big"], site.client.read_blob(first["file"])) == (size, 2**63, b"content")
    assert site.client.session(name)["state"] == 1


def test_many_items_and_a_large_result_are_read_in_pages(site, name):
    async def many(ctx, size):
        count = len(await ctx.session.items(last=1_500))
        ctx.session.append(*["x" * size] * 1_000)
        return [count, "y" * (2 << 20)]

    assert [result_of(site.run(many, size, session=name))[0] for size in (1, 540, 1)] == [0, 1_000, 1_500]
    assert [len(item) for item in site.client.session_items(name, last=2_001)] == [1] + [540] * 1_000 + [1] * 1_000


def test_a_limit_on_items_counts_those_of_the_same_turn(site, name):
    async def edits(ctx, changes):
        for method, argument in changes:
            getattr(ctx.session, method)(argument)
        return [await ctx.session.items(with_changes=True), await ctx.session.items(2, with_changes=True)]

    memory, expected = MemorySession(), []
    for changes in (
        [["append", number] for number in range(6)],
        [["keep", 5], ["drop_last", 2], ["append", 6]],
        [["append", 7], ["drop_last", 2], ["append", 8], ["keep", 3]],
        [["append", 9], ["append", 10], ["keep", 1]],
        [["keep", 9], ["drop_last", 5], ["append", 11]],
    ):
        for method, argument in changes:
            kept = {"append": [*expected, argument], "keep": expected[-argument:], "drop_last": expected[:-argument]}
            expected = kept[method]
        assert result_of(site.run(edits, changes, session=name)) == [expected, expected[-2:]]
        assert TaskEnvironment(session=memory).run(edits, changes) == [expected, expected[-2:]]
        assert site.client.session_items(name) == memory.items == expected


def test_a_client_can_tell_that_a_reply_was_replaced(site, name):
    async def regenerate(ctx, text):
        ctx.session.drop_last()
        ctx.session.append(text)

    lists = []
    for text in "ab":
        site.run(regenerate, text, session=name)
        lists.append(site.client.session_items(name))
    assert [(items, items.last_number, items.dropped) for items in lists] == [(["a"], 1, 0), (["b"], 1, 1)]


def test_the_deepest_item_is_read_in_a_loop_and_in_threads_without_a_warning(site, name):
    deep = json.loads("[" * 58 + "]" * 58)

    def loops(ctx, data):
        for number in range(ctx.checkpoint or 0, 2):
            with ThreadPoolExecutor() as pool:
                found = list(pool.map(ctx.session.items, [1, 1]))
            ctx.save_checkpoint(number + 1).wait()
        ctx.session.append(deep)
        return found == [[deep]] * 2

    assert [result_of(site.run(loops, session=name)) for _ in range(2)] == [False, True]


async def in_step(ctx, data):
    with contextlib.suppress(Exception):
        await ctx.step("append", ctx.session.append, 1)


def append_in_thread(ctx):
    def append():
        with contextlib.suppress(Exception):
            ctx.session.append(1)

    thread = threading.Thread(target=append)
    thread.start()
    thread.join()


def in_thread_of_step(ctx, data):
    ctx.step("append", lambda: append_in_thread(ctx))


def in_thread(ctx, data):
    append_in_thread(ctx)


async def in_executor_of_step(ctx, data):
    async def append():
        await asyncio.get_running_loop().run_in_executor(None, ctx.session.append, 1)

    await ctx.step("append", append)


async def too_deep(ctx, data):
    ctx.session.append(json.loads("[" * 59 + "]" * 59))


async def before_checkpoint(ctx, data):
    ctx.session.append(1)
    await ctx.save_checkpoint(1)


async def too_many(ctx, data):
    ctx.session.append(*range(1_001))


async def not_json(ctx, data):
    ctx.session.append(1, object())


@pytest.mark.parametrize(
    ("function", "code"),
    [
        (in_step, "session_in_step"),
        (in_thread_of_step, "session_in_step"),
        (in_executor_of_step, "session_in_step"),
        (in_thread, "session_in_step"),
        (before_checkpoint, "session_in_checkpoint"),
        (too_many, "session_too_large"),
        (not_json, "session_not_json"),
        (too_deep, "session_not_json"),
    ],
)
def test_a_change_that_cannot_be_kept_fails_the_turn(site, name, function, code):
    assert_failed(site.run(function, session=name), code)
    assert site.client.session_items(name) == []


def test_a_thread_that_has_the_context_of_the_task_can_change_the_session(site, name):
    async def turn(ctx, data):
        await asyncio.to_thread(ctx.session.append, 1)

    result_of(site.run(turn, session=name))
    assert site.client.session_items(name) == [1]


def test_a_task_without_a_session_is_told_so_and_may_use_the_attribute_itself(site):
    async def own(ctx, data):
        ctx.session = "mine"
        return ctx.session

    site.serve(chat, own)
    assert_failed(site.run(chat, "a"), "no_session", "session=NAME")
    assert result_of(site.run(own)) == "mine"


@pytest.mark.parametrize(
    ("options", "field"),
    [
        ({"session": ""}, "/session"),
        ({"session": "é" * 128}, "/session"),
        ({"session": "a\nb"}, "/session"),
        ({"session": ".."}, "/session"),
        ({"when_busy": "reject"}, "/when_busy"),
        ({"session": "invalid", "when_busy": "join"}, "/when_busy"),
        ({"session": "invalid", "gang": {"id": "g", "size": 1}}, "/gang"),
    ],
)
def test_an_invalid_turn_creates_nothing(site, options, field):
    with pytest.raises(InvalidError) as refused:
        site.client.submit(Task("chat", **options))
    assert refused.value.field == field
    assert "invalid" not in [one["id"] for one in site.client.sessions()]


def test_a_graph_cannot_contain_a_turn(site):
    with pytest.raises(ProblemError, match="Submit a single task as the turn"):
        site.client.submit(Dag([Task("chat", session="s")]))


def test_a_busy_session_names_its_turn(site, name):
    first = site.reach(site.submit(waits, "a", session=name), "input_required").id
    second = site.submit(waits, "b", session=name)
    assert first in site.client.explain(second)["why"]
    for request in (lambda: site.submit(waits, "c", session=name, when_busy="reject"), lambda: site.client.delete_session(name)):
        with pytest.raises(ConflictError) as refused:
            request()
        assert (refused.value.code, refused.value.extra["current_turn"]) == ("session_busy", first)
    assert site.client.session(name)["unfinished_turns"] == 2


def test_an_interrupted_turn_can_keep_its_partial_reply(site, name):
    started = threading.Event()

    async def talks(ctx, text):
        try:
            if text == "long":
                started.set()
                await asyncio.sleep(HOUR)
        except asyncio.CancelledError, Cancelled:
            text = "partial"
        ctx.session.append(text)

    site.submit(talks, "long", session=name)
    assert started.wait(30)
    site.run(talks, "next", session=name, when_busy="interrupt")
    assert site.client.session_items(name) == ["partial", "next"]


def test_replace_debounces(site, name):
    later = datetime.now(UTC) + timedelta(hours=1)
    dropped = [site.submit(chat, text, session=name, when_busy="replace", not_before=later) for text in "ab"]
    site.run(chat, "c", session=name, when_busy="replace")
    assert [site.client.get(task_id).status for task_id in dropped] == ["cancelled"] * 2
    assert site.client.session_items(name) == ["c", "c!"]


def test_only_the_newest_turn_can_be_retried(site, name):
    model = flaky(2)

    async def turn(ctx, text):
        ctx.session.append(text, await ctx.step("reply", model))

    old, newest = (site.run(turn, text, session=name, retry=1).id for text in "ab")
    site.client.retry(newest)
    assert site.finish(newest).succeeded
    for task_id, options, code in (
        (old, {}, "turn_superseded"),
        (newest, {"from_step": site.number_of(newest, "reply")}, "turn_returned"),
    ):
        with pytest.raises(ConflictError) as refused:
            site.client.retry(task_id, **options)
        assert refused.value.code == code
    assert site.client.session_items(name) == ["b", "ok"]


def test_forks_and_histories_replay_the_reads_and_change_nothing(site, name):
    async def turn(ctx, text):
        earlier = await ctx.session.items()
        ctx.session.append(await ctx.step("reply", str.upper, text))
        return earlier

    _, second, _ = (site.run(turn, text, session=name).id for text in "abc")
    fork = site.finish(site.client.fork(second, from_step=site.number_of(second, "reply"))["id"])
    assert fork.result == ["A"]
    assert_warned(fork, "session_not_changed", "fork")
    assert_failed(
        site.finish(site.client.fork(second, from_step=site.number_of(second, "ctx.session.items"))["id"]),
        "no_session",
        "later step",
    )
    assert replay(site.client.history(second), turn).result == ["A"]
    assert site.client.session_items(name) == ["A", "B", "C"]


def test_a_deleted_session_loses_its_turns_and_can_start_again(site, name):
    async def many(ctx, data):
        ctx.session.append(*range(1_000))

    ids = [site.run(many, session=name).id for _ in range(3)]
    site.client.delete_session(name)
    for read in (site.client.session, site.client.session_items, site.client.delete_session, lambda _: site.client.get(ids[0])):
        with pytest.raises(NotFoundError):
            read(name)
    site.run(many, session=name)
    assert site.client.session(name)["last_number"] == 1_000


@pytest.mark.slow
def test_only_idle_sessions_expire(site, name):
    site.serve(chat, waits)
    site.run(chat, "a", session=name)
    site.reach(site.submit(waits, "a", session=name + "busy"), "input_required")
    settings = site.client.document("settings", "")
    # A leader deletes nothing in its first 30 seconds. Lowering `tasks_bytes_max` shortens that wait (see `RetentionPacer`).
    site.client.put_document("settings", "", {"retention": {"sessions_ms": 1, "tasks_bytes_max": 1 << 30}})
    try:
        until(lambda: name not in [one["id"] for one in site.client.sessions()], "the idle session has expired")
        assert site.client.session(name + "busy")["unfinished_turns"] == 1
    finally:
        site.client.put_document("settings", "", settings)


def test_the_command_line_submits_reads_and_deletes(site, name):
    def run(*arguments, text=None):
        done = CliRunner().invoke(application_for(""), [*arguments, "--server", site.cluster.url], input=text)
        assert done.exit_code == 0, done.output
        return done.stdout

    site.serve(chat)
    lines = "".join(json.dumps({"task_type": site.prefix + "chat", "task_data": text}) + "\n" for text in "ab")
    run("submit", "-", "--session", name, "--wait", text=lines)
    assert run("session", "items", name, "--last", "2").splitlines()[-2:] == ["3\tb", "4\tb!"]
    assert json.loads(run("session", "get", name, "--json"))["state"] == 2
    assert len(json.loads(run("list", "--session", name, "--json"))["items"]) == 2
    assert name in run("session", "list")
    run("session", "delete", name)
    assert name not in run("session", "list")


def test_a_turn_in_a_test_environment_survives_every_crash():
    session = MemorySession(items=["x", "y", "z"], state=4)
    assert TaskEnvironment(session=session, check_replay=True).run_with_crashes(chat, "a") == ["y", "z"]
    assert (session.items, session.state) == (["x", "y", "z", "a", "a!"], 5)
