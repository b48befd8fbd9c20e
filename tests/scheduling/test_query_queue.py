"""Tests queries from the event loop, which the policy thread runs between slices."""

import asyncio
import sys
import threading
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told
from test_policy import start

from taskquorum.errors import ProblemError
from taskquorum_server.scheduling import query_queue as desks
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.query_queue import PolicyQueryQueue
from taskquorum_server.scheduling.runner import run_policy


async def asked(desk: PolicyQueryQueue, question) -> object:
    answer = asyncio.get_running_loop().create_future()
    desk.submit(question, answer.set_result, answer.set_exception)
    return await asyncio.wait_for(answer, 20)


class WokenFeed:
    """A leader's feed that returns the given batches and then blocks until it is woken."""

    def __init__(self, *batches: FakeBatch) -> None:
        self.batches = list(batches)
        self.woken = threading.Event()

    def policy_wait(self, timeout_ms: int) -> FakeBatch | None:
        if self.batches:
            return self.batches.pop(0)
        if self.woken.wait(20 if timeout_ms else 0):
            self.woken.clear()
        return None


def test_a_query_wakes_the_policy_and_a_failing_query_affects_only_its_caller() -> None:
    """After one query crashes and another is rejected, the policy thread still runs a third query."""

    def bug(policy: Policy, now_us: int) -> None:
        raise ZeroDivisionError

    def refused(policy: Policy, now_us: int) -> None:
        raise ProblemError("no such task", status=404)

    async def scenario() -> None:
        feed, stop = WokenFeed(FakeBatch(reset=True, told_agents=[agent_told(0)])), threading.Event()
        desk = PolicyQueryQueue(asyncio.get_running_loop(), feed.woken.set)
        thread = threading.Thread(target=run_policy, args=(feed, stop), kwargs={"busy": OSError, "queries": desk})
        thread.start()
        try:
            for question, status in ((bug, 500), (refused, 404)):
                with pytest.raises(ProblemError) as raised:
                    await asked(desk, question)
                assert raised.value.status == status
            assert await asked(desk, lambda policy, now_us: policy.view.fleet.agent_count) == 1
        finally:
            stop.set()
            feed.woken.set()
            thread.join(20)

    asyncio.run(scenario())


def test_queries_are_rejected_when_the_queue_is_full_or_leadership_is_lost() -> None:
    async def scenario() -> None:
        desk = PolicyQueryQueue(asyncio.get_running_loop(), lambda: None)
        problems: list[ProblemError] = []
        all_told = asyncio.Event()

        def refused(problem: ProblemError) -> None:
            problems.append(problem)
            if len(problems) > desks.WAITING_MAX:
                all_told.set()

        for _ in range(desks.WAITING_MAX + 1):
            desk.submit(lambda policy, now_us: None, lambda answer: None, refused)
        assert [problem.status for problem in problems] == [429]
        desk.answer_waiting(None, 0)
        await asyncio.wait_for(all_told.wait(), 20)
        assert {problem.code for problem in problems[1:]} == {"no_leader"} and len(problems) == desks.WAITING_MAX + 1

    asyncio.run(scenario())


def test_a_forecast_uses_the_class_and_falls_back_to_the_task_type() -> None:
    """After five runs of 2 s, the class has its own forecast. An unknown class of the same type gets the type's forecast."""
    told = class_told(0, capabilities=[["nlp", 5000, 1000]])
    policy, batch = start([told], [agent_told(0, capabilities=[["nlp", 9000]])])
    wanted = ({"capabilities": {"nlp": {"min_bp": 5000}}}, {"resources": {"slots": 2}})
    policy.apply(batch, 0)

    def forecasts() -> list[tuple[float | None, float | None, int, str | None]]:
        fleet, predictor = policy.view.fleet, policy.view.predictor
        return [predictor.forecast(fleet.class_of("t", requirements), fleet.kind_of("t")) for requirements in wanted]

    assert [p50_ms for p50_ms, *_ in forecasts()] == [None, None]
    for task in range(5):
        batch = FakeBatch()
        batch.add("taken", task)
        batch.add("freed", task, run_us=2_000_000, success=1)
        policy.apply(batch, 0)
    (p50_ms, p90_ms, samples, of_class), (*_, of_type) = forecasts()
    assert (of_class, of_type, samples) == ("class", "type", 5)
    assert p50_ms == pytest.approx(2000) and p90_ms >= p50_ms
