"""Tests `client.follow`, its route and its command on real nodes."""

import asyncio
import json
import re
import resource
import sys
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from taskquorum import AsyncClient, Client, Context, ForbiddenError, InvalidError, NotFoundError, Task, TaskEvent, TaskFailed
from taskquorum.agent.attempt import output as sender
from tests.cluster.streams.test_task_output import ADMIN, at, counter, held_by_hand, roles, write
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.fleet import double, fleet_of, sibling
from tests.support.following import converse, die_once
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def small_cluster(size: int, **environment: str) -> Cluster:
    cluster = Cluster(size, timers=QUICK_ELECTIONS)
    for node in cluster.nodes.values():
        node.environment |= {"TASKQUORUM_SMALL": "1", **environment}
    return cluster


@pytest.fixture(scope="module")
def single() -> Iterator[Cluster]:
    with small_cluster(1) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def patient_agents(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sender, "FLUSH_S", 60.0)
    monkeypatch.setattr(sender, "PROBE_S", 0.2)


async def up_to(events: AsyncIterator[TaskEvent], kind: str, **fields: Any) -> list[TaskEvent]:
    """Returns the events up to and including the first one of this type that has these fields."""
    seen = []
    async with asyncio.timeout(60):
        async for event in events:
            seen.append(event)
            if event.type == kind and fields.items() <= event.data.items():
                return seen
    raise AssertionError(f"no {kind} event in {seen}")


def output_of(events: Iterable[TaskEvent]) -> list[tuple[str, str, Any]]:
    """Returns the type, step and content of the text, custom and discard events. Consecutive text of a step is joined."""
    shown: list[tuple[str, str, Any]] = []
    for event in events:
        if event.type == "text" and shown and shown[-1][:2] == ("text", event.step):
            shown[-1] = ("text", event.step, shown[-1][2] + event.text)
        elif event.type in ("text", "custom", "discard"):
            shown.append((event.type, event.step, event.text or event.data.get("value")))
    return shown


CONVERSATION = [
    ("text", "", "Hello. "),
    ("custom", "", ["a\nb", None]),
    ("custom", "draft", {"try": 1}),
    ("text", "draft", "The answer is "),
    ("discard", "draft", None),
    ("custom", "draft", {"try": 2}),
    ("text", "draft", "The answer is 42."),
    ("text", "doomed", "never mind"),
    ("discard", "doomed", None),
    ("text", "", "Sorry. "),
    ("text", "send", "Sent."),
]


@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_a_conversation_arrives_once_and_can_be_resumed_after_every_event(single: Cluster, isolation: str) -> None:
    async with fleet_of(single, converse, isolation=isolation) as fleet:
        client = fleet.client
        task = await client.submit(fleet.task("converse"))
        live = client.follow(task.id)
        events = await up_to(live, "waiting", reason="question")
        (question,) = [event for event in events if event.type == "question"]
        assert (question["prompt"], question["schema"]) == ("Send it?", {"type": "boolean"})
        await client.give_input(task.id, True, question=question["question"])
        events += await up_to(live, "end")
        assert output_of(events) == CONVERSATION
        assert [event.type for event in events if "question" in event.data] == ["question", "answered"]
        end = events[-1]
        assert (end["status"], end["result"], end["error"], end["cost"]) == ("completed", "approved: True", None, {"tokens": 7})
        for index, event in enumerate(events[:-1]):
            rest = [one async for one in client.follow(task.id, after=event.id)]
            assert output_of(events[: index + 1] + rest) == CONVERSATION
            is_open = sum({"question": 1, "answered": -1}.get(one.type, 0) for one in events[: index + 1])
            assert [one.type for one in rest].count("answered") == is_open
        plain = "".join([chunk.text async for chunk in client.output(task.id)])
    assert plain == "Hello. The answer is The answer is 42.never mindSorry. Hello. Sorry. Sent."


@pytest.mark.parametrize("then", ["The total is 12.", ""])
async def test_the_text_of_a_step_that_died_is_discarded_when_it_runs_again(single: Cluster, tmp_path: Path, then: str) -> None:
    expected = [("text", "greet", "Hello. "), ("text", "total", "The total is 9"), ("discard", "total", None)]
    expected += [("text", "total", then)] if then else []
    async with fleet_of(single, die_once, isolation="process") as fleet:
        task = await fleet.client.submit(fleet.task("die_once", {"marker": str(tmp_path / "died"), "then": then}))
        events = await up_to(fleet.client.follow(task.id), "end")
        assert output_of(events) == expected
        for index, event in enumerate(events):
            assert output_of(events[: index + 1] + await up_to(fleet.client.follow(task.id, after=event.id), "end")) == expected


async def test_parallel_questions_are_asked_and_closed_while_another_branch_runs(single: Cluster) -> None:
    release = asyncio.Event()

    async def ask_two(ctx: Context, _: None) -> list[Any]:
        return list(
            await asyncio.gather(ctx.ask("A?", schema={}), ctx.ask("B?", schema={}), ctx.step("work", release.wait, match=None))
        )

    async with fleet_of(single, ask_two) as fleet:
        task = await fleet.client.submit(fleet.task("ask_two"))
        live = fleet.client.follow(task.id)
        asked = [(await up_to(live, "question"))[-1] for _ in range(2)]
        ids = {event["prompt"]: event["question"] for event in asked}
        await fleet.client.give_input(task.id, "b", question=ids["B?"])
        await up_to(live, "answered", question=ids["B?"])
        resumed = await anext(fleet.client.follow(task.id, after=asked[-1].id))
        assert resumed.data == {"type": "answered", "question": ids["B?"]}
        assert (await up_to(fleet.client.follow(task.id), "question"))[-1]["prompt"] == "A?"
        assert (await fleet.client.get(task.id)).status in ("assigned", "running")
        await fleet.client.give_input(task.id, "a", question=ids["A?"])
        release.set()
        assert (await up_to(live, "end"))[-1]["result"] == ["a", "b", True]


async def test_each_wait_has_its_reason(single: Cluster) -> None:
    release = asyncio.Event()

    async def wait(ctx: Context, kind: str) -> None:
        if kind == "quota":
            await ctx.step("call", release.wait, quota="follow", match=None)
        elif kind == "budget":
            await ctx.step("call", int, estimate={"tokens": 100})
        elif kind == "retry":
            raise OSError("try again")
        elif kind == "children":
            await ctx.call(sibling(ctx, "nobody"))
        else:
            await (ctx.sleep(3600) if kind == "sleep" else ctx.wait_for_signal("go"))

    node = single.leader()
    assert node.call("PUT", "/quotas/follow", {"concurrency": 1}).status < 300
    assert node.call("PUT", "/budgets/follow", {"limits": {"tokens": 10}, "when_exhausted": "ask"}).status < 300
    async with fleet_of(single, wait) as fleet:
        client = fleet.client
        await up_to(client.follow((await client.submit(fleet.task("nobody"))).id), "waiting", reason="agent")
        options = {"budget": {"budget": "follow", "cost_estimate": {"tokens": 1}}, "retry": {"retry": {"backoff_ms": 50_000}}}
        for kind in ("sleep", "signal", "children", "retry", "budget"):
            task = await client.submit(fleet.task("wait", kind, **options.get(kind, {})))
            live = client.follow(task.id)
            assert bool((await up_to(live, "waiting", reason=kind))[-1]["until"]) == (kind in ("sleep", "retry"))
            await client.cancel(task.id)
            assert (await up_to(live, "end"))[-1]["status"] == "cancelled"

        await client.submit(fleet.task("wait", "quota"))
        await asyncio.to_thread(until, lambda: node.call("GET", "/quotas/follow").body["running"], "the quota is taken")
        live = client.follow((await client.submit(fleet.task("wait", "quota"))).id)
        await up_to(live, "waiting", reason="quota", name="follow", step="call")
        release.set()
        assert (await up_to(live, "end"))[-1]["status"] == "completed"


async def test_the_end_has_the_error_or_a_large_result_and_the_cost_of_children(single: Cluster) -> None:
    async def pay(ctx: Context, _: None) -> None:
        ctx.add_cost(money=5)

    async def finish(ctx: Context, size: int) -> str:
        ctx.emit("start")
        if not size:
            raise TaskFailed("no_luck", "It did not work.", retryable=ctx.attempt == 1)
        await ctx.call(sibling(ctx, "pay"))
        await ctx.step("pay", lambda: ctx.add_cost(money=2))
        return "x" * size

    async with fleet_of(single, finish, pay) as fleet:
        failed = await up_to(fleet.client.follow((await fleet.run("finish", 0)).id), "end")
        large = (await up_to(fleet.client.follow((await fleet.run("finish", 3 << 20)).id), "end"))[-1]
    assert output_of(failed) == [("text", "", "start"), ("discard", "", None), ("text", "", "start")]
    assert (failed[-1]["status"], failed[-1]["error"]["code"], failed[-1]["result"]) == ("failed", "no_luck", None)
    assert (large["result"] == "x" * (3 << 20), large["cost"], large["currency"]) == (True, {"money": 7}, "USD")
    assert json.loads(large.as_sse().partition("data: ")[2]) == large.data


async def test_events_beyond_the_limit_become_a_gap_and_wrong_ones_are_refused(single: Cluster) -> None:
    async def flood(ctx: Context, _: None) -> None:
        for value, kind, error in (
            ({}, None, TypeError),
            (object(), "a", TypeError),
            ("x" * 70_000, "a", ValueError),
            (1, "", ValueError),
        ):
            with pytest.raises(error):
                ctx.emit(value, kind=kind)
        for number in range(6_000):
            ctx.emit(number, kind="count")
            ctx.emit(f"{number} ")

    async with fleet_of(single, flood) as fleet:
        events = await up_to(fleet.client.follow((await fleet.run("flood")).id), "end")
    assert events[0].type == "gap" and events[-1]["status"] == "completed"
    expected = [one for number in range(3_000, 6_000) for one in (("custom", "", number), ("text", "", f"{number} "))]
    assert output_of(events)[-len(expected) :] == expected


def test_the_route_checks_its_input_and_keeps_users_json_on_one_line(single: Cluster) -> None:
    node = single.leader()
    agent, task_id, epoch = held_by_hand(node)
    event = {"type": "custom", "offset": 2, "data": json.dumps({"kind": "tool", "value": [1]}, indent=1)}
    body = {"writes": [{"task_id": task_id, "epoch": epoch, "offset": 0, "text": "abcd", "events": [event], "event_count": 1}]}
    assert node.call("POST", f"/agents/{agent}/output", body).body["items"][0]["event_count"] == 1
    assert write(node, agent, task_id, epoch, 4, "", events=[event], event_count=1, size=4, last=True)["event_count"] == 1
    event["data"] = "{"
    assert node.call("POST", f"/agents/{agent}/output", body).body["field"] == "/writes/0/events/0/data"
    node.call("POST", f"/tasks/{task_id}/cancel", {"mode": "kill"})

    def read(query: str = "", **headers: str) -> list[Any]:
        text = node.call("GET", f"/tasks/{task_id}/follow{query}", **headers).raw.decode()
        return [
            (kind, json.loads(data).get("text")) for kind, data in re.findall(r"^event: (.*)\nid: .*\ndata: (.*)", text, re.M)
        ]

    assert read() == read("?after=") == [("text", "ab"), ("custom", None), ("text", "cd"), ("end", None)]
    assert read("?after=1-2-1-0-0") == read("?after=1-0-0-0-0", Last_Event_ID="1-2-1-0-0") == [("text", "cd"), ("end", None)]
    with Client(node.url) as client:
        for wrong in ("7", "1-4", "9-0-0-0-0", "1-0-0-0-0\nx"):
            with pytest.raises(InvalidError, match="after"):
                next(client.follow(task_id, after=wrong))
        with pytest.raises(NotFoundError):
            next(client.follow("00000000-0000-4000-8000-000000000001"))


async def test_a_follower_resumes_on_another_node_and_after_a_leader_change() -> None:
    words: asyncio.Queue[str] = asyncio.Queue()

    async def talk(ctx: Context, _: None) -> Any:
        async def say() -> None:
            while word := await words.get():
                ctx.emit(word, kind="word")
                ctx.emit(word)

        return (await asyncio.gather(ctx.step("say", say, match=None), ctx.ask("Done?", schema={})))[1]

    with small_cluster(3) as cluster:
        leader, first, second = roles(cluster)
        async with fleet_of(at(first, second), talk) as fleet, AsyncClient(first.url) as one, AsyncClient(second.url) as other:
            task = await fleet.client.submit(fleet.task("talk"))
            live = one.follow(task.id)
            before = await up_to(live, "question")
            words.put_nowait("one ")
            before += await up_to(live, "text")
            leader.kill()
            words.put_nowait("two")
            resumed = other.follow(task.id, after=before[-1].id)
            for events in (live, resumed):
                assert [event.data.get("value", event.text) for event in await up_to(events, "text")] == ["two", "two"]
            await other.give_input(task.id, "yes", question=next(one["question"] for one in before if one.type == "question"))
            words.put_nowait("")
            for events in (live, resumed):
                rest = await up_to(events, "end")
                assert [event.type for event in rest if event.type not in ("waiting", "running")] == ["answered", "end"]
                assert rest[-1]["result"] == "yes"


async def test_a_thousand_followers_do_not_block_calls(single: Cluster) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(4_096, hard)), hard))
    node = single.leader()
    await asyncio.to_thread(until, lambda: counter(node, "output_watchers") == 0, "earlier streams have ended")
    async with AsyncClient(node.url) as client:
        task = await client.submit(Task("nobody-runs-this"))
        followers = [asyncio.create_task(up_to(client.follow(task.id), "end")) for _ in range(1_000)]
        await asyncio.to_thread(until, lambda: counter(node, "output_watchers") == 1_000, "all followers are connected", 60)
        await client.cancel(task.id)
        assert {events[-1]["status"] for events in await asyncio.gather(*followers)} == {"cancelled"}


async def test_a_stream_beyond_the_tenants_setting_is_refused() -> None:
    with Cluster(1, settings="small = true\ntenant_streams_max = 1\n") as cluster:
        node = cluster.leader()
        async with AsyncClient(node.url) as client:
            task = await client.submit(Task("nobody-runs-this"))
            async with aclosing(client.follow(task.id)) as events:
                await anext(events)
                refused = await asyncio.to_thread(node.call, "GET", f"/tasks/{task.id}/follow")
    assert refused.status == 429
    assert "tenant_streams_max" in refused.body["detail"]


async def test_a_stream_gets_the_question_of_a_child_that_is_created_later(single: Cluster) -> None:
    async def child(ctx: Context, data: None) -> None:
        await ctx.ask("Publish?")

    async def parent(ctx: Context, data: None) -> None:
        await ctx.ask("Start?")
        await ctx.call(fleet.task("child"))

    async with fleet_of(single, parent, child) as fleet:
        task = await fleet.client.submit(fleet.task("parent"))
        async with aclosing(fleet.client.follow(task.id, descendants=True)) as events:
            await up_to(events, "question")
            await fleet.client.give_input(task.id, True)
            assert (await up_to(events, "question"))[-1]["prompt"] == "Publish?"


def test_only_readers_of_the_tasks_tenant_can_follow() -> None:
    cluster = small_cluster(1, TASKQUORUM_ADMIN_TOKEN=ADMIN)
    (node,) = cluster.nodes.values()
    node.token = ADMIN
    with cluster, Client(node.url, token=ADMIN) as admin:
        scopes = (("submit", "red"), ("read", "blue"), ("operate", "red"))
        red, blue, operator = (admin.create_token([scope], tenant=tenant)["token"] for scope, tenant in scopes)
        with Client(node.url, token=red) as client:
            task = client.submit(Task("nobody"))
            assert next(client.follow(task.id))["reason"] == "agent"
        for token, refusal in ((blue, NotFoundError), (operator, ForbiddenError)):
            with Client(node.url, token=token) as stranger, pytest.raises(refusal):
                next(stranger.follow(task.id))


async def test_the_command_prints_text_and_notes_separately(single: Cluster) -> None:
    async def run(*arguments: str) -> tuple[int | None, str, str]:
        line = [sys.executable, "-m", "taskquorum", "follow", *arguments, "--server", single.servers]
        process = await asyncio.create_subprocess_exec(*line, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE)
        output, errors = await process.communicate()
        return process.returncode, output.decode(), errors.decode()

    async def greet(ctx: Context, _: None) -> int:
        ctx.emit("Hello")
        ctx.emit({"name": "search"}, kind="tool")
        ctx.add_cost(tokens=3)
        return 42

    async with fleet_of(single, greet, double) as fleet:
        greeted, failed = await fleet.run("greet"), await fleet.run("double", None, retry={"max_attempts": 1})
    assert await run(greeted.id) == (0, "Hello", '[tool: {"name":"search"}]\n[completed (cost: tokens=3): 42]\n')
    status, output, _ = await run(failed.id, "--json")
    assert (status, json.loads(output)["status"]) == (1, "failed")


async def test_live_followers_get_the_events_that_one_gets_who_reconnects_after_every_write(single: Cluster) -> None:
    node = single.leader()
    agent, task_id, epoch = held_by_hand(node)
    pieces = [("", "a"), ("", "é\n"), ("one", "b"), ("one", '"c"'), ("one", "😀"), ("two", "d"), ("one", "e"), ("", "f")]
    offset = 0
    starts = {}
    after = None
    async with (
        AsyncClient(node.url) as client,
        aclosing(client.follow(task_id)) as first,
        aclosing(client.follow(task_id)) as second,
    ):
        for step, text in pieces:
            end = offset + len(text.encode())
            spans = [{"offset": offset, "step": step, "run": starts.setdefault(step, offset)}] if step else []
            assert write(node, "other", task_id, epoch, offset, text, size=end, spans=spans)["status"] == "stale_epoch"
            for _ in range(2):
                assert write(node, agent, task_id, epoch, offset, text, size=end, spans=spans)["offset"] == end
            async with aclosing(client.follow(task_id, after=after)) as resumed:
                expected = await up_to(resumed, "text")
            assert output_of(expected) == [("text", step, text)]
            assert await up_to(first, "text") == await up_to(second, "text") == expected
            offset = end
            after = expected[-1].id
