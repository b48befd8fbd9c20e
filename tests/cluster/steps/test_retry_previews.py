"""Tests that the preview of a retry without a step agrees with the retry, for completed and cancelled tasks."""

import asyncio

import pytest

from taskquorum import ConflictError, Dag, TaskFailed
from taskquorum.testing import TaskEnvironment
from tests.support.replaying import result_of

pytestmark = pytest.mark.cluster


def actions(site, task_id):
    return sorted(
        (step["name"].removeprefix(site.prefix), step["action"]) for step in site.client.preview_retry(task_id)["steps"]
    )


@pytest.mark.parametrize("is_graph", [False, True])
def test_the_preview_of_a_completed_task_shows_its_failed_children_and_what_followed(site, is_graph):
    runs = []
    broken = {1, 2}

    async def item(ctx, number):
        runs.append(number)
        if number in broken:
            raise TaskFailed("broken", retryable=False)

    async def job(ctx, data):
        await ctx.step("before", runs.append, "before")
        items = [site.task(item, number, optional=is_graph) for number in range(3)]
        await ctx.gather(Dag(items) if is_graph else items, return_exceptions=True)
        await ctx.step("after", runs.append, "after")

    site.serve(job, item)
    task_id = site.run(job).id
    children = [("graph", "run_again")] if is_graph else [("item", "keep"), ("item", "run_again"), ("item", "run_again")]
    assert actions(site, task_id) == [("after", "run_again"), ("before", "keep"), *children]
    broken.clear()
    runs.clear()
    site.client.retry(task_id)
    result_of(site.finish(task_id))
    assert sorted(runs, key=str) == [1, 2, "after"]
    for request in (site.client.preview_retry, site.client.retry):
        with pytest.raises(ConflictError):
            request(task_id)


@pytest.mark.parametrize("cleans_up", [False, True])
def test_the_preview_of_a_cancelled_task_is_refused_after_a_cleanup(site, cleans_up):
    async def book(ctx, data):
        await ctx.step("reserve", int)
        try:
            return await ctx.ask("Book?")
        except asyncio.CancelledError:
            if cleans_up:
                await ctx.step("release", int)
            raise

    task_id = site.submit(book)
    site.reach(task_id, "input_required")
    site.client.cancel(task_id)
    assert site.finish(task_id).status == "cancelled"
    if cleans_up:
        refusals = []
        for request in (site.client.preview_retry, site.client.retry):
            with pytest.raises(ConflictError, match="'release' ran after its cancellation") as refused:
                request(task_id)
            refusals.append((refused.value.code, refused.value.detail))
        assert refusals[0] == refusals[1]
    else:
        assert [action for _, action in actions(site, task_id)] == ["run_again", "keep"]
        assert TaskEnvironment.from_history(site.client.history(task_id), answers={"Book?": True}).run(book) is True
        site.client.retry(task_id)
        assert result_of(site.finish(task_id, {"Book?": True})) is True
