"""Tests which tasks of a new plan run again, on a real node and in `TaskEnvironment`."""

import pytest

from taskquorum import Dag, GraphFailed, TaskFailed
from taskquorum.testing import TaskEnvironment, replay, rerun
from tests.cluster.plans.test_awaited_graphs import anywhere, run_anywhere
from tests.support.replaying import result_of

pytestmark = pytest.mark.cluster


def planned(name, data=0, after=(), **fields):
    return {"name": name, "data": {"name": name, "value": data}, "dependencies": list(after), **fields}


BROKEN = planned("broken")


def worker(runs):
    async def work(ctx, data):
        if data["name"] == "broken":
            raise TaskFailed("broken", retryable=False)
        await ctx.step("pay", runs.append, data["name"])
        return [data["value"], *ctx.inputs.values()]

    return work


def supervisor(site, plans, whole=lambda: False):
    """Returns a function that tries each plan, and returns the completed names after each failure and the last result."""
    kind = site.prefix + "work"

    async def lead(ctx, data):
        done = {}
        seen = []
        problem = ""
        for plan in plans:
            await ctx.step("plan", len, problem)
            dag = Dag.from_plan([{**task, "task_type": kind} for task in plan], types=[kind], completed=done)
            try:
                result = await ctx.call(Dag(dag.tasks) if whole() else dag)
            except GraphFailed as error:
                seen.append(list(error.completed))
                problem = error.message
                done |= error.completed
        if data == "asks":
            await ctx.ask("Go on?")
        return [seen, result]

    return lead


@anywhere
def test_completed_tasks_run_once_and_stay_in_results_and_errors(site, place):
    kept = [planned("a", 1), planned("b", 2, ["a"]), planned("leaf", 3)]
    runs = []
    lead = supervisor(site, [[*kept, BROKEN], [*kept, BROKEN], [*kept, planned("c", 4, ["b"])]])
    assert run_anywhere(site, place, lead, worker(runs)) == [[["a", "b", "leaf"]] * 2, {"leaf": [3], "c": [4, [2, [1]]]}]
    assert sorted(runs) == ["a", "b", "c", "leaf"]


@anywhere
@pytest.mark.parametrize(
    ("first", "second", "run_again"),
    [
        ([planned("a")], [planned("a")], []),
        ([planned("a", "x" * 2_000_000)], [planned("a", "x" * 2_000_000)], []),
        ([planned("a", {"x": 1, "y": 2})], [planned("a", {"y": 2, "x": 1})], []),
        ([planned("a"), planned("b", after=["a"])], [planned("b", after=["a"])], []),
        ([planned("a", 1)], [planned("a", True)], ["a"]),
        ([planned("a"), planned("b", after=["a"])], [planned("a", 1), planned("b", after=["a"])], ["a", "b"]),
        ([planned("a"), planned("b")], [planned("a"), planned("b", after=["a"])], ["b"]),
        ([planned("a", writes=["file"])], [planned("a", writes=["file"])], ["a"]),
        ([planned("a")], [{**planned("a"), "name": "again"}], ["a"]),
    ],
    ids=["same", "large", "reordered", "done_dependency", "data", "dependency_runs", "new_dependency", "claims", "new_name"],
)
def test_only_a_task_that_repeats_the_same_work_is_left_out(site, place, first, second, run_again):
    runs = []
    _, result = run_anywhere(site, place, supervisor(site, [[*first, BROKEN], second]), worker(runs))
    assert runs[len(first) :] == run_again
    assert result[second[-1]["name"]][0] == second[-1]["data"]["value"]


@anywhere
def test_a_task_runs_again_if_an_earlier_plan_has_replaced_its_dependency(site, place):
    test = planned("test", after=["edit"])
    plans = [[planned("edit", 1), test, BROKEN], [planned("edit", 2), BROKEN], [planned("edit", 2), test]]
    runs = []
    assert run_anywhere(site, place, supervisor(site, plans), worker(runs))[1] == {"test": [0, [2]]}
    assert runs == ["edit", "test", "edit", "test"]


@anywhere
def test_the_model_is_told_how_to_repeat_a_task(site, place):
    kind = site.prefix + "work"

    async def lead(ctx, data):
        plan = [{**task, "task_type": kind} for task in (planned("a"), BROKEN)]
        [error] = await ctx.gather(Dag.from_plan(plan, types=[kind], completed={}), return_exceptions=True)
        return error.message

    assert run_anywhere(site, place, lead, worker([])).endswith("such as a test after an edit, give it a new name.")


def test_a_crash_at_any_point_gives_the_same_result(site):
    lead = supervisor(site, [[planned("a"), BROKEN], [planned("a"), planned("b")]])
    environment = TaskEnvironment(children={site.prefix + "work": worker([])})
    assert environment.run_with_crashes(lead) == [[["a"]], {"a": [0], "b": [0]}]


@pytest.mark.parametrize("was_whole", [False, True])
def test_a_history_replays_and_reruns_with_or_without_the_step(site, was_whole):
    """A plain `Dag` leaves the same journal as an SDK that ran every task of a plan."""
    runs = []
    is_deployed = False
    plans = [[planned("a"), BROKEN], [planned("a"), planned("b")]]
    lead = supervisor(site, plans, whole=lambda: was_whole and not is_deployed)
    site.serve(lead, worker(runs))
    task_id = site.submit(lead, "asks")
    site.reach(task_id, "input_required")
    site.stop_agents()
    is_deployed = True
    agent = site.serve(lead, worker(runs))
    assert result_of(site.finish(task_id, lambda prompt: True)) == [[["a"]], {"a": [0], "b": [0]}]
    assert runs.count("a") == 1 + was_whole
    replay(site.client.history(task_id), lead).check()
    [again] = rerun(task_id, agent, client=site.client, max_cost="1 USD").tasks
    assert again.verdict == "same", again.reason


@anywhere
def test_a_plain_function_keeps_completed_tasks_too(site, place):
    runs = []
    kind = site.prefix + "work"

    def lead(ctx, data):
        plan = [{**task, "task_type": kind} for task in (planned("a"), BROKEN)]
        [error] = ctx.gather(Dag.from_plan(plan, types=[kind]), return_exceptions=True)
        return ctx.gather(Dag.from_plan(plan[:1], types=[kind], completed=error.completed), Dag())

    assert run_anywhere(site, place, lead, worker(runs)) == [{"a": [0]}, {}]
    assert runs == ["a"]


@anywhere
def test_a_plan_that_is_too_large_is_refused_and_the_next_one_runs(site, place):
    kind = site.prefix + "work"

    async def lead(ctx, data):
        large = [planned(f"part{number}", "x" * 95_000, task_type=kind) for number in range(100)]
        with pytest.raises(GraphFailed) as refused:
            await ctx.call(Dag.from_plan(large, types=[kind]))
        result = await ctx.call(Dag.from_plan([planned("a", task_type=kind)], types=[kind]))
        return [refused.value.code, refused.value.faults, result]

    code, [fault], result = run_anywhere(site, place, lead, worker([]))
    assert (code, result) == ("plan_refused", {"a": [0]})
    assert "too large" in fault and "8 MiB" in fault
