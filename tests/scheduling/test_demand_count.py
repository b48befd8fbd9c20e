"""Compares the demand that is counted in the view with what the policy really starts."""

import random
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told, task_id

from taskquorum_server.scheduling.agent_description import AgentDescription
from taskquorum_server.scheduling.demand import CLASSES_MATCHED_MAX, TYPES_MAX, Count, DemandCounter, UnfinishedError
from taskquorum_server.scheduling.policy import Policy

SECOND_US = 1_000_000


def described(tenant: str | None = None, **resources: int) -> AgentDescription:
    return AgentDescription(tenant, frozenset(), {}, {}, {"slots": 1, **resources})


def counted(batch: FakeBatch, agent: AgentDescription | None = None, now_us: int = 0) -> Count:
    policy = Policy()
    policy.apply(batch, 0)
    return DemandCounter(lambda _: "").count(policy.view, now_us, agent or described())


def started(policy: Policy) -> int:
    total = 0
    while (decisions := policy.decide(0)) is not None:
        total += len(decisions)
    return total


@pytest.mark.parametrize("seed", range(20))
def test_a_huge_agent_starts_exactly_the_tasks_that_were_counted(seed: int) -> None:
    """Tasks have random requirements, gangs and concurrency limits. Those with the lowest maximum come first in the queue."""
    chance = random.Random(seed)
    classes = [
        class_told(
            number,
            task_type=chance.choice("abc"),
            capabilities=chance.choice([[], [["nlp", 0, 1000]], [["nlp", 5000, 1000]], [["nlp", 9000, 1000]], [["x", 1, 1000]]]),
            labels=chance.choice([[], [], [["zone", "eu"]], [["zone", "us|eu"]], [["zone", "us"]]]),
            resources=[["slots", 1], *chance.choice([[], [["cpu", 1]], [["gpu", 0]], [["gpu", 1]]])],
        )
        for number in range(12)
    ]
    classes[0] = class_told(0, task_type="a")
    limits = [{"limit": number, "key": chance.randint(1, 3), "max": chance.randint(1, 9)} for number in range(1, 7)]
    gangs = [{"gang": 1, "size": 3}, {"gang": 2, "size": 3}]
    batch = FakeBatch(reset=True, told_classes=classes, told_limits=limits, told_gangs=gangs)
    for number in range(80):
        batch.add("ready", number, klass=chance.randrange(12), priority=-10)
    for number in range(100, 130):
        limit = chance.choice(limits)
        batch.add("ready", number, limit=limit["limit"], order=limit["max"])
    for number in range(200, 205):
        batch.add("ready", number, gang=1 + number % 2)
    agent = AgentDescription(None, frozenset("ab"), {"nlp": 5000}, {"zone": "eu"}, {"slots": 500, "cpu": 500})
    policy = Policy()
    policy.apply(batch, 0)
    ready = DemandCounter(lambda _: "").count(policy.view, 0, agent).ready

    real = {name: list(getattr(agent, name).items()) for name in ("capabilities", "labels", "resources")}
    policy.apply(FakeBatch(told_agents=[agent_told(0, task_types=["a", "b"], **real)]), 0)
    shares_a_key = len({limit["key"] for limit in limits}) < len(limits)
    assert shares_a_key and 3 < ready < 115
    assert started(policy) == ready
    after = DemandCounter(lambda _: "").count(policy.view, 0, agent)
    assert (after.ready, after.running) == (0, ready)


@pytest.mark.parametrize(("per_minute", "ready"), [(1, 1), (60, 1), (61, 2), (600, 10), (60_000, 50)])
def test_a_rate_limit_admits_the_starts_of_the_next_second(per_minute: int, ready: int) -> None:
    batch = FakeBatch(told_classes=[class_told(0)], told_limits=[{"limit": 1, "rate": 1, "per_minute": per_minute}])
    for number in range(50):
        batch.add("ready", number, limit=1)
    assert counted(batch).ready == ready


def test_a_new_leader_counts_a_rate_limited_task_when_its_interval_is_nearly_over() -> None:
    batch = FakeBatch(reset=True, told_classes=[class_told(0)], told_limits=[{"limit": 1, "rate": 1, "per_minute": 1}])
    batch.add("ready", 0, limit=1)
    assert [counted(batch, now_us=seconds * SECOND_US).ready for seconds in (0, 58, 60)] == [0, 0, 1]


@pytest.mark.parametrize(
    ("needs", "offers", "agents"),
    [
        ({"slots": 1}, {"slots": 3}, 4),
        ({"slots": 3}, {"slots": 4}, 12),
        ({"slots": 1, "gpu": 1}, {"slots": 8, "gpu": 2}, 6),
        ({"slots": 1}, {"slots": 1 << 62}, 1),
        ({"slots": 1, "gpu": 600}, {"slots": 8, "gpu": 2000, "gpu/device": 1000}, 6),
        ({"slots": 1, "gpu": 1500}, {"slots": 8, "gpu": 3000, "gpu/device": 1000}, 12),
        ({"slots": 2}, {"slots": 1}, 0),
    ],
)
def test_the_number_of_agents_follows_from_the_scarcest_resource(needs: dict, offers: dict, agents: int) -> None:
    batch = FakeBatch(reset=True, told_classes=[class_told(0, resources=list(needs.items()))])
    for number in range(12):
        batch.add("ready", number)
    assert counted(batch, described(**offers)).agents == agents


def test_only_the_largest_task_types_are_counted_separately() -> None:
    batch = FakeBatch(reset=True, told_classes=[class_told(number, task_type=f"t{number}") for number in range(150)])
    for number in range(151):
        batch.add("ready", number, klass=min(number, 149))
    count = counted(batch)
    assert (count.ready, len(count.task_types), next(iter(count.task_types.items()))) == (151, TYPES_MAX, ("t149", 2))


def test_many_new_classes_are_compared_over_several_queries() -> None:
    classes = [class_told(number, resources=[["gpu", number]]) for number in range(CLASSES_MATCHED_MAX + 1)]
    policy, counter, batch = Policy(), DemandCounter(lambda _: ""), FakeBatch(reset=True, told_classes=classes)
    for number in range(len(classes)):
        batch.add("ready", number, klass=number)
    policy.apply(batch, 0)
    with pytest.raises(UnfinishedError):
        counter.count(policy.view, 0, described(gpu=len(classes)))
    assert counter.count(policy.view, 0, described(gpu=len(classes))).ready == len(classes)


def test_tenants_are_identified_again_after_a_reset() -> None:
    tenants = {task_id(1): "red", task_id(2): "blue", task_id(3): "blue"}
    policy, counter = Policy(), DemandCounter(tenants.__getitem__)
    for red, blue in ((0, 1), (1, 0)):
        batch = FakeBatch(reset=True, told_classes=[class_told(0)])
        for number, tenant in ((1, red), (2, blue), (3, blue)):
            batch.add("ready", number, tenant=tenant)
        policy.apply(batch, 0)
        assert [counter.count(policy.view, 0, described(name)).ready for name in ("red", "blue", "green")] == [1, 2, 0]


def test_learned_durations_are_not_used_for_a_tenant() -> None:
    policy, counter = Policy(), DemandCounter(lambda _: "")
    batch = FakeBatch(reset=True, told_classes=[class_told(0)], told_agents=[agent_told(0, resources=[["slots", 50]])])
    ended = FakeBatch()
    for number in range(50):
        batch.add("taken", number, agent=0)
        ended.add("freed", number, agent=0, run_us=7 * SECOND_US, success=1)
    ended.add("ready", 100)
    ended.add("ready", 101)
    policy.apply(batch, 0)
    policy.apply(ended, 7 * SECOND_US)
    shared, private = (counter.count(policy.view, 0, described(), is_private=is_private) for is_private in (False, True))
    assert (shared.predicted_us, shared.unpredicted) == (pytest.approx(14 * SECOND_US, rel=0.1), {})
    assert (private.predicted_us, private.unpredicted) == (2 * SECOND_US, {"t": 2})
