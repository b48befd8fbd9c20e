"""Tests resources that are split into devices against a simple model, and labels that list alternatives."""

import math
import sys
from collections import Counter
from pathlib import Path

import numpy as np
from hypothesis import given, settings
from hypothesis import strategies as st

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.policy import Policy

SIZE = 1000


class Node:
    """A model of an agent that tracks its free memory and the free share of each GPU."""

    def __init__(self, memory: int, gpus: int) -> None:
        self.memory, self.free_memory = memory, memory
        self.free = [SIZE] * gpus

    def devices_for(self, gpu: int) -> list[int] | None:
        """Returns the GPUs to use, or None if the request does not fit.

        A fractional request gets the fullest GPU that has room. A request for several GPUs gets the first free ones.
        """
        if gpu > SIZE:
            whole = [at for at, free in enumerate(self.free) if free == SIZE][: math.ceil(gpu / SIZE)]
            return whole if len(whole) * SIZE >= gpu else None
        if gpu == 0:
            return []
        fitting = [(free, at) for at, free in enumerate(self.free) if free >= gpu]
        return [min(fitting)[1]] if fitting else None

    def place(self, memory: int, gpu: int, devices: list[int]) -> Node:
        after = Node(self.memory, 0)
        after.free_memory = self.free_memory - memory
        after.free = [free - min(gpu, SIZE) if at in devices else free for at, free in enumerate(self.free)]
        return after

    def unusable(self, memory: int, gpu: int) -> int:
        """Returns the amount of free GPU capacity that a task with these requirements could not use."""
        if memory > self.free_memory or self.devices_for(gpu) is None:
            return sum(self.free)
        return sum(free for free in self.free if free < min(gpu, SIZE))


def fit_of(node: Node, memory: int, gpu: int, mix: list[tuple[int, int, int]], most: tuple[int, int]) -> int:
    """Computes the `fit` score term from its definition. `mix` lists (weight in basis points, memory, gpu) for the workload."""
    devices = node.devices_for(gpu)
    if devices is None or memory > node.free_memory:
        return -1
    after = node.place(memory, gpu, devices)
    growth = 0
    for weight, asked_memory, asked_gpu in mix:
        able = asked_memory <= node.memory and asked_gpu <= len(node.free) * SIZE
        before, then = (one.unusable(asked_memory, asked_gpu) if able else sum(one.free) for one in (node, after))
        growth += weight * (then - before)
    growth //= k.SCALE
    left = after.free_memory * k.SCALE // most[0] + (sum(after.free) * k.SCALE // most[1] if most[1] else 0)
    fitting = int(k.SCALE / (1 + math.exp(growth / k.GROWTH_SCALE)))
    return max(0, fitting - fitting % k.FIT_QUANTUM - left * k.LEFTOVER // k.SCALE)


NODES = st.lists(st.tuples(st.sampled_from([1000, 4000, 9000]), st.integers(0, 4)), min_size=1, max_size=4)
ASKED = st.lists(
    st.tuples(st.sampled_from([100, 900, 3000]), st.sampled_from([0, 200, 500, 700, 1000, 2000])),
    min_size=1, max_size=4, unique=True,
)  # fmt: skip


@settings(max_examples=150, deadline=None)
@given(NODES, ASKED, st.lists(st.integers(0, 3), min_size=1, max_size=25))
def test_devices_are_chosen_and_scored_as_in_the_model(
    nodes: list[tuple[int, int]], asked: list[tuple[int, int]], arrivals: list[int]
) -> None:
    """Tasks are placed one at a time, by fit alone. The agent, devices and score must match the model."""
    policy, batch = Policy(), FakeBatch(reset=True)
    policy.view.weights[:] = 0
    policy.view.weights[k.FIT] = k.SCALE
    batch.told_agents = [
        agent_told(at, resources=[["slots", 1 << 30], ["memory_mb", memory], ["gpu", gpus * SIZE], ["gpu/device", SIZE]])
        for at, (memory, gpus) in enumerate(nodes)
    ]
    batch.told_classes = [
        class_told(number, resources=[["slots", 1], ["memory_mb", memory], ["gpu", gpu]], seen=10)
        for number, (memory, gpu) in enumerate(asked)
    ]
    policy.apply(batch, 0)
    book = [Node(memory, gpus) for memory, gpus in nodes]
    most = (max(memory for memory, _ in nodes), max(gpus for _, gpus in nodes) * SIZE)
    seen, counted, total = Counter(dict.fromkeys(range(len(asked)), 10)), Counter(), 0
    for number, which in enumerate(arrivals):
        which %= len(asked)
        memory, gpu = asked[which]
        seen[which] += 1
        if seen.total() >= total:
            counted, total = Counter(seen), 2 * seen.total()
        whole = sum(counted.values())
        mix = [(counted[c] * k.SCALE // whole, *asked[c]) for c in range(len(asked)) if asked[c][1] > 0]
        arrival = FakeBatch()
        arrival.add("ready", number, klass=which)
        policy.apply(arrival, 0)
        decided = policy.decide(0)
        fits = {
            at: fit
            for at, node in enumerate(book)
            if (fit := fit_of(node, memory, gpu, mix if any(g for _, g in nodes) else [], most)) >= 0
        }
        if not fits:
            assert decided is None
            policy.apply(_gone(number), 0)
            continue
        assert decided is not None
        agent = int(np.frombuffer(decided.agents, np.uint32)[0])
        if most[1]:
            assert fits[agent] == max(fits.values()) == int(np.frombuffer(decided.terms, np.int16)[k.FIT])
        devices = book[agent].devices_for(gpu)
        assert devices is not None and int(decided.devices[0]) == sum(1 << at for at in devices)
        book[agent] = book[agent].place(memory, gpu, devices)
        assert min(book[agent].free, default=0) >= 0
        assert policy.view.fleet.agents.device_leased[agent, : len(book[agent].free)].tolist() == [
            SIZE - free for free in book[agent].free
        ]


def _gone(number: int) -> FakeBatch:
    batch = FakeBatch()
    batch.add("gone", number)
    return batch


def test_a_finished_task_releases_its_devices() -> None:
    policy = Policy()
    gpus = agent_told(0, resources=[["slots", 9], ["gpu", 2 * SIZE], ["gpu/device", SIZE]])
    half, whole = (class_told(at, resources=[["slots", 1], ["gpu", asked]]) for at, asked in enumerate((600, 2000)))
    batch = FakeBatch(reset=True, told_agents=[gpus], told_classes=[half, whole])
    for number in range(3):
        batch.add("ready", number, klass=0)
    policy.apply(batch, 0)
    decided = policy.decide(0)
    assert decided is not None and sorted(decided.devices.tolist()) == [1, 2], (
        "800 units are free in total, but no device has 600"
    )
    ended = FakeBatch()
    for number in range(3):
        ended.add("gone", number)
    ended.add("ready", 7, klass=1)
    policy.apply(ended, 0)
    decided = policy.decide(0)
    assert decided is not None and decided.devices.tolist() == [3]


def test_a_label_may_name_alternatives() -> None:
    policy = Policy()
    agents = [agent_told(at, labels=[["gpu", model]]) for at, model in enumerate(("P100", "T4", "A10"))]
    batch = FakeBatch(reset=True, told_agents=agents, told_classes=[class_told(0, labels=[["gpu", "T4|A10"]])])
    for number in range(9):
        batch.add("ready", number)
    policy.apply(batch, 0)
    decided = policy.decide(0)
    assert decided is not None and sorted(np.frombuffer(decided.agents, np.uint32).tolist()) == [1, 1, 2, 2]
