"""Compares the policy with the reference model on random histories, and tests cases that random histories rarely reach."""

import sys
import threading
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, Model, agent_told, class_told, task_id, undivided

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import LANES
from taskquorum_server.scheduling.policy import Decisions, Policy
from taskquorum_server.scheduling.runner import run_policy

TOLD = ("klass", "priority", "order", "position", "tenant", "ready", "expected", "size")
NUMBER_OF = {task_id(number): number for number in range(4096)}


def pairs(decisions: Decisions | None) -> list[tuple[int, int, list[int]]]:
    """Returns the (task, agent, terms) of each decision in a slice."""
    if decisions is None:
        return []
    ids = [NUMBER_OF[decisions.task_ids[at : at + 16]] for at in range(0, len(decisions.task_ids), 16)]
    agents = np.frombuffer(decisions.agents, np.uint32).tolist()
    terms = np.frombuffer(decisions.terms, np.int16).reshape(-1, k.TERMS).tolist()
    return list(zip(ids, agents, terms, strict=True))


def start(classes: list[dict], agents: list[dict]) -> tuple[Policy, FakeBatch]:
    return Policy(), FakeBatch(reset=True, told_classes=classes, told_agents=agents)


DIMENSIONS = st.sampled_from(["nlp", "vision", "code"])
LEVEL = st.integers(0, 20).map(lambda step: step * 500)
LABELS = st.lists(st.sampled_from([["zone", "a"], ["zone", "b"], ["gpu", "yes"]]), max_size=2, unique_by=tuple)


@st.composite
def agents_told(draw: st.DrawFn, number: int) -> dict:
    return agent_told(
        number,
        placeable=draw(st.sampled_from([True, True, True, False])),
        capabilities=[[name, draw(LEVEL)] for name in draw(st.lists(DIMENSIONS, unique=True))],
        resources=[["slots", draw(st.integers(0, 3))], ["memory_mb", draw(st.sampled_from([0, 512, 4096]))]],
        labels=draw(LABELS),
        task_types=draw(st.sampled_from([[], [], ["t"], ["u"]])),
    )


@st.composite
def classes_told(draw: st.DrawFn, number: int) -> dict:
    return class_told(
        number,
        task_type=draw(st.sampled_from(["t", "u"])),
        capabilities=[
            [name, draw(st.sampled_from([0, 2000, 6000])), draw(st.integers(0, 3)) * 500]
            for name in draw(st.lists(DIMENSIONS, unique=True, max_size=2))
        ],
        resources=[["slots", 1]] + ([["memory_mb", draw(st.sampled_from([100, 400]))]] if draw(st.booleans()) else []),
        labels=draw(st.sampled_from([[], [], [["zone", "a"]]])),
    )


@st.composite
def histories(draw: st.DrawFn) -> list[FakeBatch]:
    """Generates a reset batch followed by batches of changes. Using few tasks makes every change occur in every task state."""
    agents = draw(st.integers(1, 5))
    classes = draw(st.integers(1, 3))
    first = FakeBatch(reset=True)
    first.told_agents = [draw(agents_told(number)) for number in range(agents)]
    first.told_classes = [draw(classes_told(number)) for number in range(classes)]
    batches = [first]
    for turn in range(draw(st.integers(1, 6))):
        batch = FakeBatch()
        for place in range(draw(st.integers(0, 12))):
            number = draw(st.integers(0, 11))
            op = draw(st.sampled_from(["ready", "ready", "ready", "gone", "taken", "freed"]))
            fields = {"klass": draw(st.integers(0, classes - 1)), "agent": draw(st.integers(0, agents - 1))}
            if op == "ready":
                fields |= {"priority": draw(st.sampled_from([-2, 0, 1, 6, 9, 10])), "order": turn, "position": place}
                fields |= {"tenant": draw(st.integers(0, 2)), "ready": turn * 1_000_000}
                fields |= {
                    "expected": draw(st.sampled_from([0, 0, 1 << 20, 1 << 24])),
                    "size": draw(st.sampled_from([0, 9, 9000])),
                }
                if draw(st.integers(0, 4)) == 0:
                    batch.told_excluded = [item for item in batch.told_excluded if item[0] != task_id(number).hex()]
                    batch.told_excluded.append((task_id(number).hex(), [f"agent-{draw(st.integers(0, agents)):03}"]))
            if op == "freed":
                fields |= {"run_us": draw(st.sampled_from([0, 5000, 700_000])), "success": draw(st.integers(0, 1))}
                fields |= {"quality": draw(st.sampled_from([-1, 1000, 9000]))}
            batch.add(op, number, **fields)
        if draw(st.booleans()):
            batch.told_loads = [(draw(st.integers(0, agents - 1)), (draw(LEVEL), draw(LEVEL), 0))]
        if draw(st.integers(0, 3)) == 0:
            batch.told_agents = [draw(agents_told(draw(st.integers(0, agents - 1))))]
        batches.append(batch)
    return batches


@undivided
@settings(max_examples=200, deadline=None)
@given(histories(), st.randoms(use_true_random=False))
def test_the_kernels_decide_like_the_reference_model(batches: list[FakeBatch], random) -> None:
    """After every batch, the policy and the model must make the same decisions in the same order and lease the same capacity.

    Each decision is then randomly confirmed, rejected or left pending.
    """
    policy, model = Policy(matches=False), Model()
    now = 0
    for batch in batches:
        now += 3_000_000
        policy.apply(batch, now)
        model.apply(batch, now)
        decided = pairs(policy.decide(now))
        assert decided == model.decide(k.SLICE_TASKS, now)
        assert pairs(policy.decide(now)) == [], "a second decision must not place any more tasks"
        answer = FakeBatch()
        for task, agent, _ in decided:
            fate = random.choice(["taken", "refused", "open"])
            fields = {name: model.tasks[task].get(name, 0) for name in TOLD}
            if fate == "taken":
                answer.add("taken", task, agent=agent, **fields)
            elif fate == "refused":
                answer.add("freed", task, agent=agent)
                answer.add("ready", task, **fields)
        policy.apply(answer, now)
        model.apply(answer, now)
        states = [task["state"] for task in model.tasks.values()]
        view = policy.view
        stalled = int((view.tasks.state == 2).sum())
        assert (view.queued + stalled, view.pending, view.held) == tuple(states.count(s) for s in ("queued", "pending", "held"))
        for number in model.agents:
            assert view.fleet.agents.leased[number, 0] == model.leased(number, "slots")


@pytest.mark.parametrize(
    ("change", "is_refreshed"),
    [({"told_agents": [agent_told(0, task_types=["t"])]}, False), ({"told_classes": [class_told(1)]}, True)],
    ids=["an agent is the first to name the task type", "a class is added"],
)
def test_predictions_are_refreshed_by_a_new_class_but_not_by_an_agent(change: dict, is_refreshed: bool) -> None:
    """Task 1 has run for ten times the default duration, so a refresh raises the prediction. Task 2 starts in the same batch."""
    first = FakeBatch(reset=True, told_classes=[class_told(0)], told_agents=[agent_told(0)])
    first.add("taken", 1, klass=0, agent=0)
    second = FakeBatch(**change)
    second.add("taken", 2, klass=0, agent=0)
    policy, model = Policy(), Model()
    for batch, now in ((first, 0), (second, 10 * k.DURATION_US)):
        policy.apply(batch, now)
        model.apply(batch, now)
    shares = policy.view.shares
    assert (shares.median[0] > 2 * k.DURATION_US) == is_refreshed
    assert (shares.median[0], shares.accounts.used[0, LANES]) == pytest.approx((model.median[0], model.tenants.used[0]))


def test_equal_tasks_are_scheduled_by_priority_and_then_by_submit_order() -> None:
    policy, batch = start([class_told(0)], [agent_told(0, resources=[["slots", 100]])])
    for number in range(30):
        batch.add("ready", number, priority=number % 3, order=number // 6, position=number % 6)
    policy.apply(batch, 0)
    served = [task for task, *_ in pairs(policy.decide(0))]
    assert served == sorted(range(30), key=lambda number: (-(number % 3), number))


def test_score_weights_can_be_changed_at_run_time() -> None:
    """Weighting only the match selects the more capable agent, and weighting only the load selects the idle agent."""
    able = agent_told(0, resources=[["slots", 10]], capabilities=[["nlp", 9000]])
    idle = agent_told(1, resources=[["slots", 10]], capabilities=[["nlp", 1000]])
    policy, batch = start([class_told(0, capabilities=[["nlp", 0, 1000]])], [able, idle])
    batch.add("taken", 1, agent=0)
    batch.add("ready", 2)
    policy.apply(batch, 0)
    for term, agent in ((k.MATCH, 0), (k.LOAD, 1)):
        policy.view.weights[:] = 0
        policy.view.weights[term] = k.SCALE
        decisions = policy.decide(0)
        assert [chosen for _, chosen, _ in pairs(decisions)] == [agent]
        policy.requeue(decisions)


def test_decision_columns_have_the_widths_that_the_node_expects() -> None:
    policy, batch = start([class_told(0)], [agent_told(0, resources=[["slots", 2]]), agent_told(1)])
    batch.add("ready", 1)
    batch.add("ready", 2, position=1)
    policy.apply(batch, 0)
    decided = policy.decide(0)
    assert decided is not None
    columns = (decided.task_ids, decided.epochs, decided.agents, decided.agent_epochs, decided.terms, decided.others)
    assert [len(column) // len(decided) for column in (*columns, decided.other_terms)] == [
        16,
        4,
        4,
        8,
        2 * k.TERMS,
        4,
        2 * k.TERMS,
    ]
    assert np.frombuffer(decided.others, np.uint32).tolist() != [0, 0]


def test_a_class_that_no_agent_can_run_does_not_block_others() -> None:
    """A runnable task behind 3,000 tasks that no agent can run is still placed in the first slice."""
    policy, batch = start([class_told(0, capabilities=[["rare", 9000, 1000]]), class_told(1)], [agent_told(0)])
    policy.apply(batch, 0)
    blocked = FakeBatch()
    for number in range(3000):
        blocked.add("ready", number, klass=0, priority=5)
    blocked.add("ready", 4000, klass=1)
    policy.apply(blocked, 0)
    assert [task for task, *_ in pairs(policy.decide(0))] == [4000]
    told = FakeBatch(told_agents=[agent_told(1, capabilities=[["rare", 9500]])])
    policy.apply(told, 0)
    assert len(pairs(policy.decide(0))) == 2, "a capable agent should unblock the class"


def test_the_most_recently_received_score_weights_are_used() -> None:
    policy, batch = start([class_told(0)], [agent_told(0)])
    policy.apply(batch, 0)
    policy.apply(FakeBatch(told_weights=[5000, 1000, 1000, 1000, 1000, 1000]), 0)
    policy.apply(FakeBatch(), 0)
    assert policy.view.weights.tolist() == [5000, 1000, 1000, 1000, 1000, 1000]


def test_tenants_share_by_their_weights() -> None:
    policy, batch = start([class_told(0)], [agent_told(0, resources=[["slots", 8]])])
    batch.told_shares = [(0, 3), (1, 1)]
    for number in range(40):
        batch.add("ready", number, tenant=number % 2)
    policy.apply(batch, 0)
    served = [task % 2 for task, *_ in pairs(policy.decide(0))]
    assert (served.count(0), served.count(1)) == (6, 2)


def test_many_removals_leave_no_rows_behind() -> None:
    policy, batch = start([class_told(0)], [agent_told(0, placeable=False)])
    policy.apply(batch, 0)
    for turn in range(20):
        batch = FakeBatch()
        for number in range(1000):
            batch.add("ready", number, order=turn)
        for number in range(1000):
            batch.add("gone", number)
        policy.apply(batch, 0)
    assert policy.view.queued == 0
    assert policy.view.tasks.state.size <= 8192, "the rows of removed tasks should be reclaimed"


def test_an_unconfirmed_decision_expires() -> None:
    policy, batch = start([class_told(0)], [agent_told(0)])
    batch.add("ready", 1, epoch=7)
    policy.apply(batch, 0)
    decisions = policy.decide(1000)
    assert decisions is not None and np.frombuffer(decisions.epochs, np.uint32).tolist() == [7]
    assert np.frombuffer(decisions.agent_epochs, np.uint64).tolist() == [10]
    assert policy.expire(1000 + k.PENDING_US) == 0
    assert policy.expire(1001 + k.PENDING_US) == 1
    assert len(pairs(policy.decide(0))) == 1


class FullQueue(Exception):
    pass


class ScriptedFeed:
    """A feed that returns the given batches, rejects the first proposal as busy, and then stops the policy thread."""

    def __init__(self, batches: list[FakeBatch], stop: threading.Event) -> None:
        self.batches = batches
        self.stop = stop
        self.proposed: list[tuple[int, bytes]] = []
        self.refusals = 1

    def policy_wait(self, timeout_ms: int) -> FakeBatch | None:
        if self.batches:
            return self.batches.pop(0)
        if timeout_ms > 0:
            self.stop.set()
        return None

    def policy_assign(self, term: int, task_ids: bytes, *columns: bytes) -> None:
        if self.refusals:
            self.refusals -= 1
            raise FullQueue
        self.proposed.append((term, task_ids))


def test_the_runner_retries_a_full_queue_and_stops_when_deposed() -> None:
    stop = threading.Event()
    first = FakeBatch(reset=True, term=3, told_classes=[class_told(0)], told_agents=[agent_told(0)])
    first.add("ready", 1)
    deposed = FakeBatch(leader=False)
    feed = ScriptedFeed([first], stop)
    run_policy(feed, stop, busy=FullQueue)
    assert feed.proposed == [(3, task_id(1))]
    stop.clear()
    feed = ScriptedFeed([deposed], stop)
    run_policy(feed, stop, busy=FullQueue)
    assert feed.proposed == []


def test_a_predicted_deadline_miss_is_reported_once() -> None:
    """A task is reported as late if it could not meet its deadline even by starting now.

    Three runs have shown that class 0 takes one second, and class 1 has no history. A single task is reported first, and later a
    task together with its graph.
    """
    second = 1_000_000
    policy, told = start([class_told(0), class_told(1, task_type="u")], [agent_told(0)])
    policy.apply(told, 0)
    for task in (1, 2, 3):
        ended = FakeBatch()
        ended.add("taken", task)
        ended.add("freed", task, run_us=second, success=1)
        policy.apply(ended, 0)
    told = FakeBatch(told_agents=[agent_told(0, resources=[["slots", 0]])])
    told.told_graphs = [{"unit": 1, "tasks": [[0, 0], [1, 0]], "edges": [[0, 1]]}]
    told.add("ready", 4, deadline=second // 2)
    told.add("ready", 5, deadline=second // 2, klass=1)
    told.add("ready", 6, deadline=4 * second, unit=1)
    policy.apply(told, 0)

    def late(at: int) -> list[tuple[int, int, int]]:
        found = policy.forecast_deadlines(at)
        if found is None:
            return []
        policy.mark_reported(found)
        ids = [NUMBER_OF[found.task_ids[n : n + 16]] for n in range(0, len(found.task_ids), 16)]
        times = [np.frombuffer(column, np.uint64).tolist() for column in (found.ends_in_ms, found.graph_ends_in_ms)]
        return list(zip(ids, *times, strict=True))

    assert late(0) == [], "deadlines are checked only after a short delay"
    [(task, ends_ms, _)] = late(k.SLACK_PAUSE_US)
    assert task == 4 and 900 < ends_ms < 1100
    assert late(2 * second) == [], "once"
    [(task, ends_ms, graph_ends_ms)] = late(int(3.05 * second))
    assert task == 6 and graph_ends_ms > 1.9 * ends_ms
    assert late(5 * second) == []
