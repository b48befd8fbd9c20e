"""Tests how the planner of `Task.planned_by` recovers from a refused plan."""

import httpx
import pytest

from taskquorum import Dag, Task
from taskquorum.testing import replay
from tests.support.replaying import in_both_modes
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


async def part(ctx, data):
    return "done"


def plan_of(site, *, has_cycle):
    return Dag(
        [site.task(part, name="a", dependencies=["b"] if has_cycle else []), site.task(part, name="b", dependencies=["a"])]
    )


def submit_job(site, planner, **options):
    job = site.client.submit(Task("job").planned_by(site.task(planner, **options)))
    return job.id, job.tasks["plan"]


@in_both_modes
def test_the_steps_that_follow_the_faults_run_again_and_a_later_question_is_asked_again(site):
    calls = []

    def model(faults):
        calls.append(faults)
        return not faults

    async def planner(ctx, data):
        await ctx.step("survey", calls.append, "survey")
        await ctx.effect("announce", calls.append, "announce")
        await ctx.ask("Which goal?")
        has_cycle = await ctx.step("model", model, await ctx.plan_faults())
        has_cycle = await ctx.step("parse", bool, has_cycle)
        await ctx.now()
        await ctx.ask("Approve?")
        return plan_of(site, has_cycle=has_cycle)

    site.serve(planner, part)
    job_id, planner_id = submit_job(site, planner)
    assert site.finish(planner_id, lambda prompt: True).succeeded
    assert site.finish(job_id).result == {"b": "done"}
    assert site.asked == ["Which goal?", "Approve?", "Approve?"]
    assert calls[:3] == ["survey", "announce", ""] and len(calls) == 4
    assert "cycle" in calls[3] and "(the task 'a')" in calls[3]
    replay(site.client.history(planner_id), planner).check()


def test_a_hopeless_planner_stops_and_a_manual_retry_asks_again(site):
    calls = []

    async def planner(ctx, data):
        await ctx.step("model", calls.append, 1)
        return plan_of(site, has_cycle=len(calls) <= 3)

    site.serve(planner, part, strict_replay=True)
    job_id, _ = submit_job(site, planner)
    assert site.finish(job_id).error["cause"]["code"] == "plan_refused"
    assert len(calls) == 3
    site.client.retry(job_id)
    assert site.finish(job_id).succeeded


def test_a_planner_gets_the_faults_of_from_plan(site):
    async def planner(ctx, data):
        task_type = site.prefix + ("part" if "Did you mean" in await ctx.plan_faults() else "prat")
        return Dag.from_plan([{"name": "a", "task_type": task_type}], types=[site.prefix + "part"])

    site.serve(planner, part)
    assert site.finish(submit_job(site, planner)[0]).result == {"a": "done"}


def test_a_plan_waits_for_a_published_type_unless_the_submit_was_strict(site):
    async def planner(ctx, data):
        return plan_of(site, has_cycle=False)

    site.client.publish_task_type(site.prefix + "part")
    site.serve(planner)
    job = Task("job").planned_by(site.task(planner))
    strict = httpx.post(f"{site.cluster.url}/api/v1/tasks/distributed?strict=true", json=job.to_wire()).json()
    assert "no running agent handles" in site.finish(strict["id"]).error["message"]
    job_id = site.client.submit(job).id
    until(lambda: site.prefix + "part" in site.client.demand()["task_types"], "there is demand for the type")
    site.serve(part)
    assert site.finish(job_id).succeeded


@pytest.mark.parametrize(("reads_faults", "model_calls"), [(False, 1), (True, 2)])
def test_a_plan_whose_worker_starts_late_is_made_again_only_if_the_planner_reads_the_faults(site, reads_faults, model_calls):
    calls = []

    async def planner(ctx, data):
        await ctx.step("model", calls.append, await ctx.plan_faults() if reads_faults else "")
        if ctx.attempt > 1:
            await ctx.wait_for_signal("the worker runs")
        return plan_of(site, has_cycle=False)

    site.serve(planner)
    job_id, planner_id = submit_job(site, planner)
    site.reach(planner_id, "input_required")
    site.serve(part)
    site.client.signal("the worker runs", task_id=planner_id)
    assert site.finish(job_id).succeeded and len(calls) == model_calls


def test_a_plan_and_a_dry_run_are_checked_against_input_schemas(site):
    faults = []

    async def planner(ctx, data):
        refusal = await ctx.plan_faults()
        await ctx.step("model", faults.append, refusal)
        return Dag([site.task(part, {"address" if refusal else "adress": "1 Main St"}, name="ship")])

    site.serve(planner, part)
    site.client.publish_task_type(site.prefix + "part", input_schema={"type": "object", "required": ["address"]})
    job_id, _ = submit_job(site, planner)
    assert site.finish(job_id).result == {"ship": "done"}
    assert len(faults) == 2 and "(the task 'ship')" in faults[1] and "input schema" in faults[1]
    for submitted, field in [(site.task(part), "/task_data"), (Dag([site.task(part)]), "/tasks/0/task_data")]:
        [warning] = site.client.plan(submitted)["warnings"]
        assert warning["field"].startswith(field) and "address" in warning["detail"]
    assert site.client.plan(site.task(part, {"address": "1 Main St"}))["warnings"] == []
