"""Tests schedules, priorities, edited documents, refusals and the commands that a user needs on the first day."""

import asyncio
import json
import uuid
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest
from typer.testing import CliRunner

from taskquorum import BusyError, Client, ConflictError, Dag, InvalidError, NotFoundError, ServerUnreachableError, Task
from taskquorum.cli.application import app
from tests.support.replaying import assert_failed, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
YEARLY = "0 9 1 1 *"


def command(site, *arguments, text=None):
    return CliRunner().invoke(app, [*arguments, "--server", site.cluster.url], input=text)


async def when(ctx, data):
    return [ctx.due_at.isoformat(), *(await ctx.call(Task(ctx.task_type)) if data == "parent" else ())]


async def asks(ctx, schema):
    return [await ctx.ask("Publish?", schema=schema or None)]


def test_a_scheduled_task_and_its_children_know_their_due_time(site):
    site.serve(when)
    site.client.put_schedule(site.prefix, site.task(when, "parent"), every=timedelta(milliseconds=500))
    task_id = until(lambda: site.client.schedule(site.prefix)["last_task_id"], "the first run")
    site.client.delete_schedule(site.prefix)
    task = site.finish(task_id)
    due_at = datetime.fromisoformat(task["due_at"])
    assert result_of(task) == [due_at.isoformat()] * 2 and due_at.microsecond in (0, 500_000)


def test_a_paused_schedule_stays_paused_until_it_is_resumed(site):
    client, name = site.client, site.prefix
    client.put_schedule(name, site.task(when), cron=YEARLY)
    assert [client.pause_schedule(name)[field] for field in ("paused", "next_at")] == [True, None]
    assert client.put_schedule(name, site.task(when), every=0.1)["next_at"] is None
    assert [one["paused"] for one in client.schedules() if one["id"] == name] == [True]
    assert client.resume_schedule(name)["paused"] is False
    until(lambda: client.schedule(name)["last_task_id"], "a run")
    client.delete_schedule(name)
    with pytest.raises(NotFoundError):
        client.pause_schedule(name)


def test_extra_runs_take_turns_and_leave_the_times_unchanged(site):
    client, name, missed = site.client, site.prefix, datetime(2026, 1, 1, 9, tzinfo=UTC)
    before = client.put_schedule(name, site.task(when), cron=YEARLY)
    first, second = client.run_schedule(name, due_at=missed), client.run_schedule(name)
    assert (first.status, second.status) == ("ready", "blocked")
    site.serve(when)
    assert result_of(site.finish(first.id)) == [missed.isoformat()] and site.finish(second.id).succeeded
    assert client.schedule(name) == {**before, "last_task_id": second.id}
    assert json.loads(command(site, "schedule", "pause", name, "--json").stdout)["paused"]
    assert site.finish(json.loads(command(site, "schedule", "run", name, "--json").stdout)["id"]).succeeded


@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("schedules", {"cron": YEARLY, "timezone": "Asia/Tokyo", "overlap": "queue", "paused": True, "task": {"task_type": "t"}}),
        ("tenants", {"weight": 3, "max_live": 5, "shares": {"locks": 2}}),
        ("pauses", {"tenant": "nobody", "reason": "deploy"}),
        ("templates", {"graph": {"tasks": [{"task_type": "t"}]}, "parameters": {}}),
        ("budgets", {"limits": {"tokens": 5, "money": "1.50 USD"}, "period": "day", "timezone": "Asia/Tokyo"}),
        ("budgets", {"limits": {"tokens": 5}, "when_exhausted": "ask"}),
        ("quotas", {"requests_per_minute": 7}),
        ("settings", {}),
    ],
)
def test_put_accepts_what_get_has_returned(site, kind, body):
    name = "" if kind == "settings" else site.prefix
    site.client.put_document(kind, name, body)
    before = site.client.document(kind, name)
    after = site.client.put_document(kind, name, before)
    assert after == {**before, "version": before["version"] + 1, "revision": after["revision"]}
    with pytest.raises(InvalidError, match="unknown field 'colour'"):
        site.client.put_document(kind, name, {**before, "colour": 1})


def test_put_applies_an_edited_limit_and_refuses_another_tenant(site):
    budget = site.client.put_budget(site.prefix, {"tokens": 5})
    budget["units"]["tokens"]["limit"] = 9
    assert site.client.put_document("budgets", site.prefix, budget)["units"]["tokens"]["limit"] == 9
    budget["units"]["tokens"]["limit"] = 11
    edited = command(site, "budget", "put", site.prefix, "-", "--json", text=json.dumps(budget))
    assert json.loads(edited.stdout)["units"]["tokens"]["limit"] == 11
    with pytest.raises(InvalidError, match="the tenant 'acme'"):
        site.client.put_document("budgets", site.prefix, {**budget, "tenant": "acme"})


def test_put_accepts_a_key_and_a_task_type_as_they_were_read(site):
    site.client.kv_put(site.prefix, {"a": 1})
    site.client.publish_task_type(site.prefix, "Does nothing.")
    [published] = [one for one in site.client.task_types() if one["name"] == site.prefix]
    key = site.client.document("state", site.prefix)
    site.client.put_document("state", site.prefix, {**key, "value": 2})
    site.client.put_document("task-types", site.prefix, {**published, "description": "Edited."})
    assert site.client.document("state", site.prefix)["value"] == 2
    assert [one["description"] for one in site.client.task_types() if one["name"] == site.prefix] == ["Edited."]


def test_a_waiting_task_gets_a_new_priority_and_keeps_waiting(site):
    task = site.reach(site.submit(asks), "input_required")
    site.client.reschedule(task.id, priority=7)
    changed = site.client.get(task.id)
    assert (changed["priority"], changed.status, changed.questions) == (7, "input_required", task.questions)
    with pytest.raises(ConflictError, match="reschedule ID --priority"):
        site.client.reschedule(task.id)
    assert result_of(site.finish(task.id, {"Publish?": True})) == [True]
    with pytest.raises(ConflictError, match="retry ID --from-step"):
        site.client.reschedule(task.id, priority=1)


def test_a_graph_with_a_new_priority_overtakes_older_tasks(site):
    order = []

    def note(ctx, name):
        order.append(name)

    older = site.client.submit(site.task(note, "older")).id
    graph = site.client.submit(Dag([site.task(note, "urgent")])).id
    site.client.reschedule(graph, priority=10)
    site.serve(note, slots=1)
    site.client.wait_many([older, graph])
    assert order == ["urgent", "older"]


def test_the_key_of_a_deleted_task_submits_nothing_and_says_so(site):
    first = site.client.submit(site.task(asks), idempotency_key=site.prefix)
    site.client.cancel(first.id)
    site.client.delete_task(first.id)
    again = site.client.submit(site.task(asks), idempotency_key=site.prefix)
    assert (again.id, again.status) == (first.id, "deleted")
    with pytest.raises(NotFoundError, match="has been deleted"):
        site.client.submit(site.task(asks), idempotency_key=site.prefix, wait=True)


def test_the_key_of_a_deleted_fork_says_so(site):
    def job(ctx, data):
        return ctx.step("one", int)

    task = site.run(job)
    first = site.client.fork(task.id, from_step=1, idempotency_key=site.prefix)
    site.client.delete_task(site.finish(first["id"]).id)
    again = site.client.fork(task.id, from_step=1, idempotency_key=site.prefix)
    assert (again["id"], again["status"]) == (first["id"], "deleted")


def test_an_extra_run_honours_its_idempotency_key(site):
    site.client.put_schedule(site.prefix, site.task(when), cron=YEARLY)
    url = f"{site.cluster.url}/api/v1/schedules/{site.prefix}/run"
    first, again, other = (httpx.post(url, json={}, headers={"Idempotency-Key": key}).json()["id"] for key in "aab")
    assert first == again != other and site.client.get(other).status == "blocked"


@pytest.mark.parametrize("shape", [lambda task: task, lambda task: {"tasks": [task], "parent_task_id": None}])
def test_only_null_is_accepted_as_a_parent(site, shape):
    def submit(parent):
        return site.client.submit_raw(json.dumps(shape({"task_type": site.prefix, "parent_task_id": parent})).encode())

    task_id = submit(None)["id"]
    with pytest.raises(InvalidError, match="expand"):
        submit(task_id)


def test_a_refusal_is_caught_by_both_handlers_and_says_that_it_had_no_effect(site):
    site.client.put_document("tenants", site.prefix, {"max_live": 0})
    with Client(site.cluster.url, timeout_s=timedelta(seconds=1), tenant=site.prefix) as client:
        for wait in (False, True):
            with pytest.raises(BusyError, match="had no effect") as raised:
                client.submit(Task("t"), wait=wait)
            assert isinstance(raised.value, ServerUnreachableError) and raised.value.code == "tenant_limit"


def test_checkpoints_and_signals_count_toward_the_tenants_limit(site):
    async def saves(ctx, size):
        await ctx.save_checkpoint("x" * size)
        await ctx.wait_for_signal("end")

    site.client.put_document("tenants", site.prefix, {"max_bytes": 10_000})
    with Client(site.cluster.url, timeout_s=1, tenant=site.prefix) as client:
        task = site.reach(site.submit(saves, 6_000, tenant=site.prefix), "input_required")
        with pytest.raises(BusyError, match="signal was not queued"):
            client.signal("other", "x" * 5_000, task_id=task.id)
        client.signal("other", "x" * 3_000, task_id=task.id)
        with pytest.raises(BusyError):
            client.submit(Task("t", "x" * 2_000))
        client.signal("end", "x" * 5_000, task_id=task.id)
        assert site.finish(task.id).succeeded and client.submit(Task("t", "x" * 2_000)).status == "ready"


def test_a_checkpoint_and_a_result_are_stored_above_the_tenants_limit(site):
    paid = []

    async def saves(ctx, data):
        await ctx.save_checkpoint("x" * 100_000)
        for name in ("first", "second"):
            await ctx.step(name, paid.append, name)

    site.client.put_document("tenants", site.prefix, {"max_bytes": 1_000})
    assert_failed(task := site.run(saves, tenant=site.prefix), "too_many_steps", "max_bytes")
    assert (len(task["checkpoint"]), paid) == (100_000, ["first"])
    site.client.delete_document("tenants", site.prefix)
    site.client.retry(task.id)
    assert site.finish(task.id).succeeded and paid == ["first", "second"]


async def returns_much(ctx, file):
    def pay():
        with Path(file).open("a") as ledger:
            ledger.write("x")
        ctx.add_cost(tokens=7)
        return "x" * 2_000_000

    return len(await ctx.step("large", pay))


def test_a_result_above_the_blob_limit_waits_for_room(site, tmp_path):
    site.client.put_document("tenants", site.prefix, {"max_blob_bytes": 1_000})
    task_id = site.submit(returns_much, str(tmp_path / "paid"), tenant=site.prefix)
    until(lambda: "result_waits_for_room" in str(site.client.get(task_id).warnings), "the warning")
    site.client.delete_document("tenants", site.prefix)
    assert (site.finish(task_id).result, (tmp_path / "paid").read_text()) == (2_000_000, "x")


@pytest.mark.parametrize("isolation", ["thread", "process"])
@pytest.mark.slow
def test_a_result_above_the_blob_limit_is_paid_once_despite_a_timeout(site, tmp_path, isolation):
    site.client.put_document("tenants", site.prefix, {"max_blob_bytes": 1_000})
    with Client(site.cluster.url, tenant=site.prefix) as client:
        client.put_budget("b", {"tokens": 99})
    site.serve(returns_much, isolation=isolation)
    task = site.run(returns_much, str(tmp_path / "paid"), tenant=site.prefix, run_ms=6_000, budget="b")
    assert_failed(task, "step_not_stored", "max_blob_bytes")
    with Client(site.cluster.url, tenant=site.prefix) as client:
        assert client.budget("b")["units"]["tokens"]["spent"] == 7 and (tmp_path / "paid").read_text() == "x"
    site.client.delete_document("tenants", site.prefix)
    site.client.retry(task.id)
    assert site.finish(task.id).result == 2_000_000


def test_explain_names_the_agent_that_comes_closest(site):
    async def other(ctx, data):
        pass

    site.serve(other, id=site.prefix + "a-other", resources={"gpu_milli": 8_000})
    for name, gpu_milli in (("b-far", 0), ("c-near", 3_000), ("d-far", 1_000)):
        site.serve(asks, id=site.prefix + name, resources={"gpu_milli": gpu_milli})
    task_id = site.submit(asks, resources={"gpu_milli": 4_000})

    def order():
        return [one["agent_id"].removeprefix(site.prefix) for one in site.client.explain(task_id)["candidates"] or ()]

    until(lambda: order()[:4] == ["c-near", "d-far", "b-far", "a-other"], "the order of the agents")
    assert "c-near" in site.client.explain(task_id)["would_run"][0]


@pytest.mark.parametrize(("verb", "answer"), [("approve", True), ("deny", False)])
def test_approve_and_deny_answer_the_only_question(site, verb, answer):
    task = site.reach(site.submit(asks, {"type": "boolean"}, tenant=site.prefix), "input_required")
    shown = command(site, "get", task.id[-8:], "--tenant", site.prefix).stdout.splitlines()
    assert "Publish?" in shown[2] and task.id in command(site, "list", "--tenant", site.prefix).stdout
    assert command(site, verb, task.id).exit_code == 0
    assert result_of(site.finish(task.id)) == [answer]
    assert command(site, "get", task.id).stdout.splitlines()[2] == f"result\t{json.dumps([answer])}"
    assert "no open question" in str(command(site, verb, task.id).exception)


def test_approve_refuses_to_guess(site):
    async def asks_twice(ctx, data):
        await asyncio.gather(ctx.ask("Refund?"), ctx.ask("Delete?"))

    site.serve(asks, asks_twice)
    two, text = site.submit(asks_twice), site.submit(asks, {"type": "string"})
    for task_id, words in ((two, "--question ID"), (text, "does not take true or false")):
        site.reach(task_id, "input_required")
        assert words in str(command(site, "approve", task_id).exception)
        assert site.client.get(task_id).status == "input_required"


def test_approve_needs_the_id_of_a_second_question(site):
    async def asks_again(ctx, data):
        return [await ctx.ask("Refund?"), await ctx.ask("Delete?")]

    task = site.reach(site.submit(asks_again), "input_required")
    assert command(site, "approve", task.id).exit_code == 0
    [second] = site.reach(task.id, "input_required").questions
    assert f"--question ID:\n{second['id']}: Delete?" in str(command(site, "approve", task.id).exception)
    assert command(site, "deny", task.id, "--question", str(second["id"])).exit_code == 0
    assert result_of(site.finish(task.id)) == [True, False]


def test_a_piped_submit_shows_the_result_on_standard_error(site):
    async def echo(ctx, data):
        return data

    site.serve(echo)
    done = command(site, "submit", "-", "--wait", text=json.dumps(site.task(echo, "hello").to_wire()))
    [row] = done.stdout.splitlines()
    assert uuid.UUID(row.split("\t")[0]) and "hello" not in row and 'result: "hello"' in done.stderr


def test_each_strategy_has_a_typed_call(site):
    async def echo(ctx, data):
        return data

    async def plan(ctx, data):
        return Dag([site.task(echo, data["task_data"], name="planned")])

    def result(task):
        return result_of(site.client.submit(task, wait=True, timeout_s=timedelta(seconds=30)))

    site.serve(echo, plan)
    graph = {"tasks": [{"task_type": site.prefix + "echo", "name": "stored", "task_data": {"$param": "week"}}]}
    site.client.put_template(site.prefix, graph, parameters={"week": {"type": "integer"}})
    kinds = [site.task(echo, name, name=name, consumes="question", produces=name) for name in ("answer", "picture")]
    assert result(Task("job").from_template(site.prefix, {"week": 12})) == {"stored": 12}
    assert result(Task("job").dataflow(kinds, goal="answer", given="question")) == {"answer": "answer"}
    assert result(Task("job", "shop").planned_by(site.task(plan), limits={"tasks": 1})) == {"planned": "shop"}
    assert result(Task("job").map_reduce(range(3), map=site.task(echo), reduce=site.task(echo)))


def test_a_task_with_the_id_of_a_deleted_one_runs_at_once_on_the_same_agent(site):
    def echo(ctx, data):
        return [data, ctx.attempt]

    task_id = str(uuid.uuid4())
    for number in range(3):
        assert result_of(site.run(echo, number, id=task_id)) == [number, 1]
        site.client.delete_task(task_id)
