"""Tests `ctx.call(Dag)` on a real node and, where it can, in `TaskEnvironment` with the same functions."""

from collections import Counter

import pytest

from taskquorum import Agent, Dag, GraphFailed, InvalidError, StepFailed, Task, TaskFailed
from taskquorum.testing import TaskEnvironment, replay, rerun
from tests.support.replaying import HOUR, assert_failed, in_both_modes, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


async def double(ctx, data):
    return 2 * (data or sum(ctx.inputs.values()))


async def broken(ctx, data):
    raise TaskFailed("tests_fail", "three tests fail", retryable=False)


async def nap(ctx, data):
    await ctx.sleep(HOUR)
    return "rested"


def member(site, name, function, data=None, after=(), **options):
    return site.task(function, data, name=name, dependencies=after, **options)


def run_anywhere(site, place, lead, *members, answers=None):
    """Returns the result of `lead` on the node or in memory."""
    if place == "node":
        site.serve(lead, *members)
        task_id = site.submit(lead)
        until(
            lambda: site.cluster.skip_time(HOUR) if nap in members and _sleeps(site) else site.client.get(task_id).ended,
            "it ends",
        )
        return result_of(site.finish(task_id))
    children = {site.prefix + function.__name__: function for function in members}
    return TaskEnvironment(children=children, answers=answers, strict_replay=True).run(lead)


def _sleeps(site):
    return site.client.list(task_type=site.prefix + "nap", status="delayed").items


anywhere = pytest.mark.parametrize("place", ["node", "memory"])


@anywhere
def test_a_graph_returns_its_leaves_beside_a_plain_child(site, place):
    async def lead(ctx, data):
        diamond = [member(site, "a", double, 1), member(site, "b", double, after=["a"]), member(site, "c", double, after=["a"])]
        diamond += [member(site, "d", double, after=["b", "c"]), member(site, "nap", nap)]
        return await ctx.gather(Dag(diamond), site.task(double, 5), Dag())

    assert run_anywhere(site, place, lead, double, nap) == [{"d": 16, "nap": "rested"}, 10, {}]


@anywhere
def test_a_plain_function_awaits_a_graph_with_a_join(site, place):
    def lead(ctx, data):
        optional = Dag([member(site, "a", double, 1), member(site, "b", broken, optional=True)])
        quorum = Dag([member(site, "a", broken), member(site, "b", double, 2)], join="any")
        return [ctx.call(optional), ctx.call(quorum)]

    assert run_anywhere(site, place, lead, double, broken) == [{"a": 2, "b": None}, {"a": None, "b": 4}]


@anywhere
def test_a_failed_graph_names_its_cause_and_the_next_one_uses_its_completed_tasks(site, place):
    async def lead(ctx, data):
        first = [member(site, "report", double, after=["build"]), member(site, "build", broken, after=["index"])]
        try:
            await ctx.call(Dag([*first, member(site, "index", double, 3)]))
        except GraphFailed as error:
            result = await ctx.call(Dag([member(site, "report", double, after=[error.completed["index"]])]))
            return [error.message, error.cause["name"], error.cause["code"], list(error.completed), result]

    message, *rest = run_anywhere(site, place, lead, double, broken)
    counts = "too few children completed (1 completed, 2 required but not completed)"
    assert message == f"{counts}: build ({site.prefix}broken) failed: tests_fail: three tests fail"
    assert rest == ["build", "tests_fail", ["index"], {"report": 12}]


@anywhere
def test_one_refused_graph_of_a_gather_does_not_refuse_the_other(site, place):
    async def lead(ctx, data):
        cycle = Dag([member(site, "a", double, after=["b"]), member(site, "b", double, after=["a"]), Task("dubble", name="c")])
        refused, result = await ctx.gather(cycle, Dag([member(site, "a", double, 1)]), return_exceptions=True)
        return [type(refused).__name__, refused.code, refused.completed, refused.faults, result]

    *refusal, faults, result = run_anywhere(site, place, lead, double)
    assert refusal == ["GraphFailed", "plan_refused", {}] and result == {"a": 2}
    assert len(faults) == 2 and "cycle" in str(faults) and "'dubble'" in str(faults)


@anywhere
def test_an_exhausted_budget_is_no_reason_for_another_plan(site, place):
    async def spend(ctx, data):
        await ctx.step("model", int, estimate={"money": "1 USD"})

    async def lead(ctx, data):
        tasks = [member(site, "x", broken), member(site, "a", spend), member(site, "b", spend, after=["a"])]
        try:
            await ctx.call(Dag(tasks, max_cost="1.50 USD"))
        except StepFailed as error:
            return [type(error).__name__, error.code]

    assert run_anywhere(site, place, lead, spend, broken) == ["StepFailed", "budget_exhausted"]


@anywhere
@pytest.mark.parametrize(("first_key", "second_key", "payments"), [(None, None, 1), ("a", "a", 1), ("a", "b", 2)])
def test_a_later_graph_does_not_repeat_the_effect_of_a_failed_one(site, place, first_key, second_key, payments):
    paid = []

    async def pay(ctx, data):
        await ctx.effect("pay", paid.append, 1, key=data["key"], verify=lambda _: bool(paid) and "found")
        if data["fails"]:
            raise TaskFailed("broken", retryable=False)

    async def lead(ctx, data):
        with pytest.raises(GraphFailed):
            await ctx.call(Dag([member(site, "pay", pay, {"key": first_key, "fails": True})]))
        return await ctx.call(Dag([member(site, "again", pay, {"key": second_key, "fails": False})]))

    assert run_anywhere(site, place, lead, pay) == {"again": None}
    assert len(paid) == payments


@in_both_modes
def test_a_model_repairs_a_cycle_a_typo_wrong_data_and_a_failure(site):
    port = site.prefix + "port"
    calls = Counter()
    plans = [
        [("a", port, {"file": "a"}, ["b"]), ("b", port, {"file": "b"}, ["a"])],
        [("a", port + "t", {"file": "a"}, [])],
        [("a", port, {"file": 1}, [])],
        [("a", port, {"file": "a"}, []), ("b", port, {"file": "bad"}, ["a"])],
        [("b", port, {"file": "b"}, ["a"])],
    ]

    def ask_model(types, problems, done):
        calls["model"] += 1
        return {
            "tasks": [dict(zip(("name", "task_type", "data", "dependencies"), row, strict=True)) for row in plans[len(problems)]]
        }

    async def work(ctx, data):
        calls[data["file"]] += 1
        if data["file"] == "bad":
            raise TaskFailed("no_file", "there is no such file", retryable=False)
        return [data["file"], dict(ctx.inputs)]

    async def lead(ctx, data):
        types = await ctx.task_types([port])
        problems = []
        done = {}
        for _ in range(6):
            plan = await ctx.step("plan", ask_model, types, problems, done)
            await ctx.sleep(0.001)
            try:
                return [await ctx.call(Dag.from_plan(plan, types=types, completed=done)), problems]
            except GraphFailed as error:
                problems.append(error.message)
                done |= error.completed

    work.__name__ = "port"
    site.client.publish_task_type(port, input_schema={"type": "object", "properties": {"file": {"type": "string"}}})
    agent = site.serve(lead, work)
    task_id = site.submit(lead)
    result, problems = result_of(site.finish(task_id))
    assert result == {"b": ["b", {"a": ["a", {}]}]}
    assert calls == {"model": 5, "a": 1, "bad": 1, "b": 1}
    expected = ["cycle", f"Did you mean {port!r}?", "/task_data/file (the task 'a')", "there is no such file"]
    assert all(words in problem for words, problem in zip(expected, problems, strict=True)), problems

    assert replay(site.client.history(task_id), lead).result == [result, problems]
    [same] = rerun(task_id, agent, client=site.client, max_cost="1 USD").tasks
    assert (same.verdict, calls["model"]) == ("same", 5), same.reason

    async def changed(ctx, data):
        return await work(ctx, {"file": data["file"].upper() if data["file"] == "b" else data["file"]})

    other = Agent()
    other.add(site.prefix + "lead", lead)
    other.add(port, changed)
    [different] = rerun(task_id, other, client=site.client, max_cost="1 USD").tasks
    assert different.verdict == "different" and different.new_result[0] == {"b": ["B", {"a": ["a", {}]}]}


def test_a_refusal_names_the_unmet_requirement_and_stays_when_the_agent_arrives(site):
    async def lead(ctx, data):
        try:
            await ctx.call(Dag([member(site, "hard", double, 1, capabilities={"python": 0.9, "sql": 0.2})]))
        except GraphFailed as error:
            await ctx.wait_for_signal("go")
            return error.message

    site.serve(lead, double, capabilities={"python": 0.5, "sql": 0.5})
    task_id = site.submit(lead)
    site.reach(task_id, "input_required")
    site.serve(double, capabilities={"python": 1, "sql": 1})
    site.client.signal("go", task_id=task_id)
    message = result_of(site.finish(task_id))
    assert "(the task 'hard')" in message and "the capability 'python' at the level 0.9" in message and "sql" not in message
    assert not site.client.list(parent=task_id).items


def test_a_graph_waits_for_a_published_type_and_explain_names_the_task(site):
    async def lead(ctx, data):
        return await ctx.call(Dag([member(site, "first", nothing), member(site, "second", double, 2)]))

    async def nothing(ctx, data):
        pass

    site.client.publish_task_type(site.prefix + "double")
    site.serve(lead, nothing)
    task_id = site.submit(lead)
    until(lambda: "no running agent can run its descendant 'second'" in site.client.explain(task_id)["why"], "it is explained")
    [graph] = site.client.list(parent=task_id).items
    until(lambda: site.client.get(graph["id"])["progress"] == 0.5, "half of the graph is done")
    site.serve(double)
    assert result_of(site.finish(task_id)) == {"first": None, "second": 4}
    assert site.client.get(graph["id"])["progress"] == 1


def test_cancelling_the_graph_ends_the_loop_and_cancelling_the_caller_reaches_the_members(site):
    async def lead(ctx, data):
        with pytest.raises(StepFailed) as caught:
            await ctx.call(Dag([member(site, "first", nap)]))
        assert (type(caught.value), caught.value.code) == (StepFailed, "cancelled")
        await ctx.call(Dag([member(site, "second", nap)]))

    site.serve(lead, nap)
    task_id = site.submit(lead, priority=3, labels={"team": "a"})
    [first] = until(lambda: _sleeps(site), "the first member sleeps")
    assert (first["priority"], first["labels"]["team"]) == (3, "a")
    site.client.cancel(first["parent_task_id"])
    [second] = until(lambda: [task for task in _sleeps(site) if task["name"] == "second"], "the second member sleeps")
    site.client.cancel(task_id)
    assert site.reach(second["id"], "cancelled") and site.reach(task_id, "cancelled")


def test_a_retry_of_the_caller_keeps_the_completed_members_and_a_fork_keeps_the_graph(site):
    calls = Counter()

    async def part(ctx, name):
        calls[name] += 1
        if name == "b" and calls[name] == 1:
            raise TaskFailed("offline", retryable=False)
        return name

    async def lead(ctx, data):
        result = await ctx.call(Dag([member(site, "a", part, "a"), member(site, "b", part, "b", after=["a"])]))
        return await ctx.step("last", dict, result)

    site.serve(lead, part)
    task_id = site.submit(lead)
    assert_failed(site.finish(task_id), "child_failed", "offline")
    assert site.client.get(task_id).error["message"].count("offline") == 1
    site.client.retry(task_id)
    assert result_of(site.finish(task_id)) == {"b": "b"}
    fork = site.client.fork(task_id, from_step=site.number_of(task_id, "last"))
    assert result_of(site.finish(fork["id"])) == {"b": "b"}
    assert calls == {"a": 1, "b": 2}


def test_a_member_can_use_the_claim_of_its_caller(site):
    async def lead(ctx, data):
        plan = [{"name": "a", "task_type": site.prefix + "double", "data": 1, "writes": [f"{site.prefix}/a.py"]}]
        return await ctx.call(Dag.from_plan(plan, types=[site.prefix + "double"]))

    site.serve(lead, double)
    assert site.run(lead, writes=[f"{site.prefix}/*"]).result == {"a": 2}


def test_large_data_and_results_pass_through_a_graph(site):
    async def lead(ctx, data):
        tasks = [
            member(site, "large", double, "x" * 1_500_000),
            *(member(site, f"n{n}", double, "y" * 300_000) for n in range(4)),
        ]
        return {name: len(text) for name, text in (await ctx.call(Dag(tasks))).items()}

    site.serve(lead, double)
    assert result_of(site.run(lead)) == {"large": 3_000_000, **{f"n{n}": 600_000 for n in range(4)}}


def test_a_graph_beyond_the_limit_is_refused_and_creates_nothing(site):
    async def lead(ctx, data):
        await ctx.call(Dag([site.task(double, 1) for _ in range(10_001)]))

    site.serve(lead, double)
    task_id = site.submit(lead)
    assert_failed(site.finish(task_id), "plan_refused", "10000")
    assert not site.client.list(parent=task_id).items


def test_a_submit_of_a_faulty_plan_is_refused_with_its_faults(site):
    with pytest.raises(InvalidError, match="the plan has 0 tasks"):
        site.client.submit(Dag.from_plan({"tasks": []}, types=["a"]))


def test_task_types_have_levels_and_costs_and_a_forecast_counts_steps(site):
    async def pay(ctx, data):
        await ctx.step("model", int, estimate={"money": "1 USD"})

    async def lead(ctx, data):
        return await ctx.task_types([site.prefix + "pay", "missing"])

    site.serve(pay, capabilities={"python": 0.4})
    site.serve(pay, capabilities={"python": 0.8, "sql": 0.3})
    site.serve(lead, capabilities={"python": 1})
    for _ in range(3):
        site.run(pay, max_cost="2 USD")
    paying, missing = result_of(site.run(lead))
    assert (paying["capabilities"], paying["mean_cost"]) == ({"python": 0.8, "sql": 0.3}, {"money": 1_000_000})
    assert (missing["name"], missing["agents"]) == ("missing", 0)
    until(lambda: site.client.plan(Dag([site.task(pay)] * 4))["cost"] == {"money": 4_000_000}, "the forecast has the steps' cost")


def test_the_caller_of_a_child_that_expands_gets_the_root_cause(site):
    async def stage(ctx, data):
        await ctx.expand([member(site, "build", broken), member(site, "ship", double, after=["build"])])

    async def lead(ctx, data):
        await ctx.call(site.task(stage))

    site.serve(lead, stage, broken, double)
    assert_failed(site.run(lead), "child_failed", f"build ({site.prefix}broken) failed: tests_fail: three tests fail")


def test_a_member_that_expands_gives_the_graph_its_leaves(site):
    async def stage(ctx, data):
        await ctx.expand([member(site, "inner", double, 1), member(site, 'a "leaf"', double, after=["inner"])])

    async def lead(ctx, data):
        return await ctx.call(Dag([member(site, "stage", stage)]))

    site.serve(lead, stage, double)
    assert result_of(site.run(lead)) == {"stage": {'a "leaf"': 4}}


def test_a_graph_with_tens_of_thousands_of_nested_tasks_returns_its_whole_result(site):
    async def stage(ctx, data):
        chain = [member(site, f"link{n}", nap, after=[f"link{n - 1}"] if n else []) for n in range(7_000)]
        await ctx.expand([member(site, "quick", double, data), *chain], join="any")

    async def lead(ctx, data):
        return await ctx.call(Dag([member(site, f"stage{n}", stage, n) for n in (1, 2, 3)]))

    site.serve(lead, stage, double, nap)
    assert result_of(site.run(lead)) == {f"stage{n}": {"quick": 2 * n, "link6999": None} for n in (1, 2, 3)}


@pytest.mark.parametrize("pays", ["before the timeout", "after the timeout"])
def test_the_replacement_of_a_graph_that_timed_out_does_not_repeat_its_effect(site, pays):
    paid = []

    async def pay(ctx, is_first):
        if is_first and pays == "after the timeout":
            await ctx.wait_for_signal("pay")
        await ctx.effect("pay", paid.append, 7, key=7, verify=lambda _: bool(paid) and "found")
        if is_first:
            await ctx.wait_for_signal("never")

    async def lead(ctx, data):
        with pytest.raises(TimeoutError):
            async with ctx.timeout(HOUR):
                await ctx.call(Dag([member(site, "slow", pay, True)]), cancel_child=False)
        await ctx.wait_for_signal("plan again")
        return await ctx.call(Dag([member(site, "again", pay, False)]))

    site.serve(lead, pay)
    task_id = site.submit(lead)
    [slow] = until(lambda: site.client.list(task_type=site.prefix + "pay", status="input_required").items, "the member waits")
    site.reach(task_id, "waiting")
    site.cluster.skip_time(HOUR + 1)
    site.reach(task_id, "input_required")
    site.client.signal("pay", task_id=slow["id"])
    until(lambda: paid, "the first graph has paid")
    site.client.signal("plan again", task_id=task_id)
    assert site.finish(task_id).succeeded and paid == [7]


def test_a_queued_task_sees_the_types_of_its_new_agent_as_published(site):
    async def lead(ctx, data):
        return [one["published"] for one in await ctx.task_types(names)]

    names = [f"{site.prefix}type{number}" for number in range(8)]
    task_id = site.client.submit(site.task(lead)).id
    agent = Agent(site.cluster.url, publish=True)
    agent.add(site.prefix + "lead", lead)
    for name in names:
        agent.add(name, double)
    site.cluster.start_agent(agent)
    try:
        assert site.finish(task_id).result == [True] * 8
    finally:
        site.cluster.stop_agent(agent)


def test_a_retry_of_the_caller_continues_its_graph_while_the_workers_are_away(site):
    calls = Counter()

    async def part(ctx, name):
        calls[name] += 1
        if name == "b" and calls[name] == 1:
            raise TaskFailed("offline", retryable=False)
        return name

    async def lead(ctx, data):
        return await ctx.call(Dag([member(site, "a", part, "a"), member(site, "b", part, "b", after=["a"])]))

    site.serve(lead, part)
    task_id = site.submit(lead)
    assert_failed(site.finish(task_id), "child_failed", "offline")
    site.stop_agents()
    site.serve(lead)
    until(lambda: not site.client.plan(Dag([member(site, "a", part)]))["tasks"][0]["agents"], "the worker has left")
    site.client.retry(task_id)
    site.reach(task_id, "waiting")
    site.serve(part)
    assert result_of(site.finish(task_id)) == {"b": "b"}
    assert calls == {"a": 1, "b": 2}
