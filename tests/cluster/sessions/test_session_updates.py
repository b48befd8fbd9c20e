"""Tests what a product does with sessions on a real node: it lists, writes, waits for and deletes them, and splits their cost."""

import asyncio
import contextlib
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from typer.testing import CliRunner

from taskquorum import AsyncClient, BudgetExhausted, Client, ConflictError, InvalidError, NotFoundError, ProblemError, Task
from taskquorum.cli.commands import application_for
from tests.support.cluster import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.fixture
def name(site):
    return f"{site.prefix}Ünï/code ?%"


async def asks(ctx, text):
    await ctx.ask("Go on?")
    ctx.session.append(text)
    return await ctx.session.items()


def waiting_turn(site, name):
    turn_id = site.submit(asks, "turn", session=name)
    site.client.wait(turn_id, until="input_required", timeout_s=30)
    return turn_id


def request(site, method, path, **options):
    async def send():
        async with AsyncClient(site.cluster.url) as client:
            return await client.link.call(method, path, **options)

    return asyncio.run(send())


def run_command(site, *arguments, given=None):
    words = [*arguments, "--server", site.cluster.url]
    result = CliRunner().invoke(application_for(words), words, input=given, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def test_a_users_sessions_are_listed_newest_first(site, name):
    client = site.client
    for title in ("First", "Ignored"):
        client.submit(Task("without-agent", session=f"{name}/b", session_title=title))
    for ending in ("/c", "/a", "-other"):
        client.update_session(name + ending, title=ending)
    client.update_session(f"{name}/c", title="")
    assert [one["title"] for one in client.sessions(prefix=f"{name}/", order="used")] == [None, "/a", "First"]
    assert [one["title"] for one in client.sessions(prefix=f"{name}/")] == ["/a", "First", None]
    query = {"prefix": f"{name}/", "order": "used", "limit": "2"}
    cursor = request(site, "GET", "/sessions", params=query).body["next_cursor"]
    rest = request(site, "GET", "/sessions", params=query | {"cursor": cursor}).body
    assert ([one["title"] for one in rest["items"]], rest["next_cursor"]) == (["First"], None)
    with pytest.raises(InvalidError):
        request(site, "GET", "/sessions", params={"cursor": cursor})
    client.delete_session(f"{name}/b", force=True)


def test_a_repeated_update_reports_that_its_session_was_deleted(site, name):
    client = site.client

    def update():
        return client.update_session(name, append=[1], idempotency_key=site.prefix)

    assert "deleted" not in update() | update()
    client.delete_session(name)
    assert update()["deleted"]
    client.update_session(name, append=[2])
    assert update()["deleted"]
    assert client.session_items(name) == [2]


def test_turns_that_were_ready_wait_once_the_sessions_are_too_large(site):
    async def grow(ctx, data):
        ctx.session.set_state("x" * 150_000)

    tenant = site.prefix + "small"
    site.client.put_document("tenants", tenant, {"max_bytes": 100_000})
    with Client(site.cluster.url, tenant=tenant) as client:
        turns = client.submit_many([site.task(grow, session=f"user-{number}") for number in range(20)])
        site.serve(grow, slots=1)

        def waiting():
            return [turn for turn in turns if "tenant_bytes" in str(client.explain(turn.id))]

        until(lambda: len(waiting()) == 18, "all turns but two wait")
        assert sum(session["bytes"] > 150_000 for session in client.sessions()) == 2
        site.client.put_document("tenants", tenant, {})
        assert all(site.finish(turn.id).succeeded for turn in turns)


def test_an_operator_can_set_and_unset_the_limit_on_automatic_budgets(site):
    client = site.client
    budget = site.prefix + "plan"
    client.put_budget(budget, {"tokens": 9}, each={"tokens": 1})
    run_command(site, "settings", "set", "shares.automatic_budgets=0", "shares.budgets=0", "shares.locks=2000")
    try:
        # A client retries this refusal until its timeout.
        with Client(site.cluster.url, timeout_s=3) as impatient, pytest.raises(ProblemError, match=r"shares\.automatic_budgets"):
            impatient.submit(Task("nobody", budget=f"{budget}/ann"))
        run_command(site, "settings", "unset", "shares.automatic_budgets")
        assert client.document("settings")["shares"]["locks"] == 2000
        client.cancel(client.submit(Task("nobody", budget=f"{budget}/ann")).id)
        with pytest.raises(ValueError, match="expected a setting"):
            run_command(site, "settings", "unset", "shares.budget")
    finally:
        run_command(site, "settings", "reset")


def test_an_update_applies_once_and_a_refused_one_changes_nothing(site, name):
    client = site.client
    with pytest.raises(NotFoundError):
        client.update_session(name, append=[0], create=False)
    for _ in range(2):
        written = client.update_session(name, append=[1, None, 3], state={"a": 1}, idempotency_key=site.prefix)
    for changes, message in (
        ({"title": "ü" * 128}, "255 bytes"),
        ({"append": [0] * 1_001}, "1,?000"),
        ({"append": ["x" * (1 << 20)]}, "limit"),
        ({"append": [{"chat": 1, "messages": [{"id": "1", "role": "user", "content": "Hi"}]}]}, "field `parts`"),
        ({"append": [4], "idempotency_key": site.prefix}, "idempotency key"),
    ):
        with pytest.raises(ProblemError, match=message):
            client.update_session(name, **changes)
    session = client.session(name)
    assert (session["state"], session["newest_turn"], session["revision"]) == ({"a": 1}, "", written["revision"])
    assert not client.update_session(name, drop_last=1, keep_last=1, append=[5], state=None)["held"]
    assert (client.session_items(name), client.session(name)["state"]) == ([None, 5], None)


def test_an_operators_message_is_shown_at_once_and_follows_the_open_turn(site, name):
    client = site.client
    client.update_session(name, append=["imported"])
    turn_id = waiting_turn(site, name)
    assert client.update_session(name, append=["operator"])["held"]
    for changes in ({"drop_last": 1}, {"append": [0] * 100}):
        with pytest.raises(ConflictError) as refused:
            client.update_session(name, **changes)
        assert (refused.value.code, refused.value.extra["current_turn"]) == ("session_busy", turn_id)
    items = client.session_items(name)
    assert (items, items.held) == (["imported"], ["operator"])
    client.give_input(turn_id, True)
    assert site.finish(turn_id).result == ["imported"]
    items = client.session_items(name)
    assert (items, items.held) == (["imported", "turn", "operator"], [])


def test_a_wait_ends_with_a_creation_a_change_or_a_deletion(site, name):
    client = site.client

    def wait_during(change, after):
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(client.wait_for_session, name, after, wait_s=30)
            time.sleep(0.2)
            assert not waiting.done()
            change()
            return waiting.result(15)

    created = wait_during(lambda: client.update_session(name), 0)
    assert client.wait_for_session(name, created["revision"], wait_s=0.05) == created
    changed = wait_during(lambda: client.update_session(name, append=[1]), created["revision"])
    assert changed["item_count"] == 1
    assert wait_during(lambda: client.delete_session(name), changed["revision"]) is None


def test_a_forced_deletion_kills_turns_and_forks(site, name):
    async def works(ctx, text):
        await ctx.step("first", str)
        await asyncio.Event().wait()

    client = site.client
    site.serve(asks, works)
    first = waiting_turn(site, name)
    client.give_input(first, True)
    site.finish(first)
    fork = request(site, "POST", f"/tasks/{first}/fork", json={"from_step": client.steps(first)[0]["number"]}).body["id"]
    turns = [site.submit(works, session=name) for _ in range(2)]
    client.wait(turns[0], until="running", timeout_s=30)
    client.delete_session(name, force=True)
    assert list(client.sessions(prefix=name)) == []
    for task_id in (first, fork, *turns):
        with pytest.raises(NotFoundError):
            client.get(task_id)


def test_a_forced_deletion_is_refused_only_for_an_outside_task_that_needs_a_child(site, name):
    async def expands(ctx, data):
        await ctx.expand([Task("without-agent", name="first"), Task("without-agent", name="second", dependencies=["first"])])

    client = site.client
    turn_id = site.submit(expands, session=name)
    child, _ = until(lambda: list(client.search(parent=turn_id)), "the children")
    reader = client.submit(Task("without-agent", dependencies=[child.id]))
    with pytest.raises(ConflictError):
        client.delete_session(name, force=True)
    assert client.session(name)["current_turn"] == turn_id
    client.cancel(reader.id)
    client.delete_session(name, force=True)
    assert list(client.sessions(prefix=name)) == []


def test_a_forced_deletion_that_outlasts_its_request_is_accepted(site):
    waiting_turn(site, site.prefix)
    answer = request(site, "DELETE", f"/sessions/{site.prefix}", params={"force": "true", "wait_ms": "0"})
    assert (answer.status, answer.body["deleting"]) == (202, True)


def test_a_customers_spending_is_split_by_model_for_two_periods(site):
    async def spends(ctx, model):
        async def call_model():
            ctx.note_model(model)

        await ctx.step("model", call_model, estimate={"tokens": 10})
        await ctx.step("search", str, estimate={"tokens": 1})

    def lines(period):
        assert {line["task_type"] for line in period["lines"]} == {site.task(spends).task_type}
        return {line["model"]: line["spent"]["tokens"] for line in period["lines"]}, period["other"]["tokens"]

    client = site.client
    ann = f"{site.prefix}/ann"
    for split in (False, True):
        client.put_budget(site.prefix, each={"tokens": 1_000}, split=split)
        site.run(spends, "small", budget=ann)
    client.reset_budget(ann)
    site.run(spends, "large", budget=ann)
    site.run(spends, "large", budget=f"{site.prefix}/bob")
    spending = client.budget(ann, split=True)["spending"]
    assert lines(spending["previous"]) == ({"small": 10, None: 1}, 11)
    assert lines(spending["current"]) == ({"large": 10, None: 1}, 0)
    assert lines(client.budget(site.prefix, split=True)["customers"]["current"]) == ({"large": 20, None: 2}, 0)
    assert [one["id"] for one in request(site, "GET", "/budgets", params={"prefix": ann}).body["items"]] == [ann]
    assert "large" in run_command(site, "budget", "spending", site.prefix)


def test_spending_beyond_32_lines_counts_as_other(site):
    async def spends(ctx, data):
        async def call_model(model):
            ctx.note_model(model)

        for number in range(35):
            await ctx.step("model", call_model, f"model-{number}", estimate={"tokens": 1})

    site.client.put_budget(site.prefix, limits={"tokens": 100}, split=True)
    site.run(spends, budget=site.prefix)
    period = site.client.budget(site.prefix, split=True)["spending"]["current"]
    assert (len(period["lines"]), period["other"]) == (32, {"tokens": 3})


@pytest.mark.parametrize("resumes", [False, True])
def test_only_a_task_that_asks_for_it_resumes_over_its_budget(site, resumes):
    async def spends(ctx, data):
        await ctx.step("first", str, estimate={"tokens": 10})
        await ctx.ask("Go on?")
        with contextlib.suppress(BudgetExhausted):
            await ctx.step("second", str, estimate={"tokens": 1})

    client = site.client
    client.put_budget(site.prefix, limits={"tokens": 100})
    task_id = site.submit(spends, budget=site.prefix, resume_over_budget=resumes)
    client.wait(task_id, until="input_required", timeout_s=30)
    client.put_budget(site.prefix, limits={"tokens": 5})
    client.give_input(task_id, True)
    assert client.wait(task_id, timeout_s=30).status == ("completed" if resumes else "failed")
    assert client.budget(site.prefix)["units"]["tokens"]["spent"] == 10


def test_the_command_line_writes_lists_waits_and_deletes(site, name):
    run_command(site, "session", "update", name, "--append", "-", "--title", "Refund", given="[1, 2]")
    assert "Refund" in run_command(site, "session", "list", "--prefix", name, "--order", "used")
    assert json.loads(run_command(site, "session", "wait", name, "--after", "0", "--json"))["item_count"] == 2
    waiting_turn(site, name)
    run_command(site, "session", "delete", name, "--force")
    assert list(site.client.sessions(prefix=name)) == []


@pytest.mark.slow
def test_too_many_sessions_to_sort_are_refused_and_a_longer_prefix_helps():
    with Cluster(1) as cluster, Client(cluster.leader().url) as client:
        client.submit_many([Task("without-agent", session=f"user-{number}/chat") for number in range(10_001)])
        with pytest.raises(InvalidError, match="longer prefix") as refused:
            list(client.sessions(prefix="user-", order="used"))
        assert refused.value.code == "too_many_sessions"
        assert len(list(client.sessions(prefix="user-7/", order="used"))) == 1
