"""Tests that an effect is not silently repeated when work restarts without its record, as in a new child task."""

import pytest

from taskquorum import Dag, TaskFailed
from tests.support.replaying import HOUR
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("where", ["child", "before forget_steps"])
def test_a_retried_dependency_repeats_no_effect(site, where):
    paid = []

    async def source(ctx, data):
        if ctx.attempt == 1:
            raise TaskFailed("offline", retryable=False)
        return "b"

    async def pay(ctx, orders):
        for order in orders:
            await ctx.effect("pay", paid.append, order, key=order)

    async def user(ctx, data):
        orders = ["a", *filter(None, [ctx.inputs["source"]])]
        if where == "child":
            await ctx.call(site.task(pay, orders))
        elif not ctx.checkpoint:
            await pay(ctx, orders[:1])
            await ctx.save_checkpoint(1, forget_steps=True)
            await pay(ctx, orders[1:])
        if len(orders) == 1:
            await ctx.wait_for_signal("never")

    site.serve(source, pay, user)
    tasks = [site.task(source, name="source"), site.task(user, name="user", dependencies=["source"], on_dependency_failure="run")]
    graph = site.client.submit(Dag(tasks))
    site.reach(graph.tasks["user"], "input_required")
    site.client.retry(graph.tasks["source"])
    [asked] = until(
        lambda: [one for one in site.client.inbox()["questions"] if "started again" in one["question"]["prompt"]],
        "a person is asked",
    )
    assert paid == ["a"]
    site.client.give_input(asked["task_id"], True, question=asked["question"]["id"])
    assert site.finish(graph.id).succeeded and paid == ["a", "b"]


def test_a_child_that_starts_anew_after_a_checkpoint_repeats_no_effect(site):
    paid = []

    async def pay(ctx, data):
        return await ctx.effect("pay", paid.append, 1, verify=lambda _: bool(paid) and "found")

    async def work(ctx, data):
        receipt = await ctx.call(site.task(pay))
        for page in range(ctx.checkpoint or 0, 1):
            await ctx.save_checkpoint(page + 1, forget_steps=True)
        await ctx.sleep(HOUR)
        return receipt

    site.serve(work, pay)
    assert site.run(work).result == "found" and paid == [1]


def test_the_children_of_a_failed_attempt_repeat_no_effect(site):
    paid = []

    async def pay(ctx, data):
        await ctx.effect("pay", paid.append, 1, verify=lambda _: bool(paid))

    def plan(ctx, data):
        child = ctx.expand([site.task(pay, name="pay")]).tasks["pay"]
        if ctx.attempt == 1:
            site.reach(child, "completed")
            raise ConnectionError

    site.serve(plan, pay)
    assert site.run(plan).succeeded and paid == [1]


def test_verify_cannot_rule_out_a_discarded_call_with_other_arguments(site):
    paid = []

    async def pay(ctx, data):
        await ctx.effect("pay", paid.append, str(await ctx.uuid()), key="order", verify=paid.__contains__)

    def plan(ctx, data):
        child = ctx.expand([site.task(pay, name="pay")]).tasks["pay"]
        if ctx.attempt == 1:
            site.reach(child, "completed")
            raise ConnectionError

    site.serve(plan, pay)
    task = site.client.submit(site.task(plan))
    [asked] = until(
        lambda: [one for one in site.client.inbox()["questions"] if "'order'" in one["question"]["prompt"]], "a question"
    )
    site.client.give_input(asked["task_id"], True, question=asked["question"]["id"])
    assert site.finish(task.id).succeeded and len(paid) == 1
