"""Tests the defaults of `@agent.task`, `Retry` for tasks, and durations."""

import asyncio
import threading
import time
from datetime import timedelta

import pytest

from taskquorum import Agent, Retry, Task
from tests.support.replaying import assert_failed, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def fails(ctx, kind):
    raise {"key": KeyError, "os": OSError}[kind]("no")


def serve(site, function, **options):
    agent = Agent(site.cluster.url, slots=4, drain_grace_s=timedelta(0))
    agent.task(site.prefix + "job", **options)(function)
    site.cluster.start_agent(agent)
    site._agents.append(agent)


def run(site, data=None, **options):
    return site.finish(site.client.submit(Task(site.prefix + "job", data, **options)).id)


@pytest.mark.parametrize(
    ("own", "attempts"), [({}, 5), ({"retry": 1}, 1), ({"retry": Retry(2, backoff_s=0)}, 2), ({"retry": {"max_attempts": 3}}, 3)]
)
def test_a_tasks_own_retry_wins_even_if_it_is_the_clusters_default(site, own, attempts):
    serve(site, fails, retry=Retry(5, backoff_s=timedelta(milliseconds=1)))
    task = run(site, "os", **own)
    assert (task.status, task["attempts"], task["retry"]["max_attempts"]) == ("failed", attempts, attempts)


def test_defaults_apply_to_a_task_that_was_submitted_before_the_agent_started(site):
    task_id = site.client.submit(Task(site.prefix + "job", "os")).id
    serve(site, fails, retry=1)
    assert site.finish(task_id)["attempts"] == 1


@pytest.mark.parametrize("isolation", ["thread", "process"])
def test_only_the_selected_errors_are_retried(site, isolation):
    serve(site, fails, retry=Retry(2, backoff_s=0, on=OSError), isolation=isolation)
    assert [run(site, kind)["attempts"] for kind in ("os", "key")] == [2, 1]


def test_the_timeout_also_ends_the_attempt_of_a_function_that_hangs(site):
    released = threading.Event()

    def hangs(ctx, data):
        released.wait(0.3 if data else 60)
        return ctx.run_ms

    serve(site, hangs, retry=1, timeout=timedelta(milliseconds=200))
    try:
        assert_failed(run(site), "timeout")
        assert result_of(run(site, "briefly", run_ms=timedelta(minutes=1))) == 60_000
    finally:
        released.set()


def test_invalid_defaults_and_policies_are_refused():
    for options in ({"timeout": 0}, {"timeout": "30"}, {"retry": 0}, {"retry": {"max_attempts": 2}}):
        with pytest.raises(ValueError, match="must be"):
            Agent().task("job", **options)(fails)
    with pytest.raises(TypeError, match=r"@agent\.task"):
        Task("job", retry=Retry(on=OSError)).to_wire()


def test_a_number_of_attempts_means_the_default_retry_policy(site):
    submitted = [site.client.submit(Task(site.prefix + "job", retry=retry)) for retry in (4, Retry(4))]
    short, full = (site.client.get(task.id)["retry"] for task in submitted)
    assert short == full
    assert short["max_attempts"] == 4


def test_a_retry_has_the_same_delays_for_a_task_as_for_a_step():
    assert Task("job", retry=Retry(4, backoff_s=timedelta(minutes=2))).to_wire()["retry"] == {
        "max_attempts": 4, "backoff_ms": 120_000, "max_backoff_ms": 120_000,
    }  # fmt: skip


@pytest.mark.parametrize("deadline", [0.2, timedelta(milliseconds=200)])
def test_a_question_with_a_schema_returns_none_after_its_duration(site, deadline):
    async def asks(ctx, data):
        return [await ctx.ask("Send it?", schema={"type": "boolean"}, deadline=deadline, otherwise=None)]

    assert result_of(site.run(asks)) == [None]


def test_a_replay_does_not_extend_a_deadline(site):
    async def asks_and_wakes(ctx, data):
        answer, _ = await asyncio.gather(ctx.ask("Send it?", deadline=3_600, schema={}), ctx.wait_for_signal("wake"))
        return answer

    site.serve(asks_and_wakes, fail_on_warnings=True)
    before = site.reach(site.submit(asks_and_wakes), "input_required")
    site.stop_agents()
    site.serve(asks_and_wakes, fail_on_warnings=True)
    site.client.signal("wake", task_id=before.id)
    after = until(
        lambda: (task := site.client.get(before.id))["attempts"] > 1 and task.status == "input_required" and task, "a replay"
    )
    assert [question["deadline"] for question in after.questions] == [
        one["deadline"] for one in before.questions if one["prompt"]
    ]
    site.client.give_input(before.id, "yes", question=after.questions[0]["id"])
    assert result_of(site.finish(before.id)) == "yes"


def test_a_timestamp_is_not_mistaken_for_a_duration(site):
    async def asks(ctx, data):
        await ctx.ask("Send it?", deadline=time.time() + 60)

    assert_failed(site.run(asks), "TypeError", "ten years")
