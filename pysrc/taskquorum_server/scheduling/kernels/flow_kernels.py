"""Who of a batch goes where at the least total cost: a min-cost flow from classes of equal tasks to agents with slots.

Successive shortest paths with prices (Ahuja, Magnanti and Orlin, Network Flows, 1993, section 9.7; with one task a class and
one slot an agent it is the assignment method of Jonker and Volgenant, Computing 38, 1987). A class enters after the other;
what always holds between two paths: what is placed is placed at the least cost, and for every class c that entered and every
arc to an agent a, cost[c, a] + price[a] ≥ worth[c], with equality where tasks of c lie on a. Integers only.
"""

from typing import NamedTuple

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I8, I64
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel

_FAR = 1 << 60
_MULTIPLIER = np.uint64(0x9E3779B97F4A7C15)


class Network(NamedTuple):
    """`k` classes of equal tasks, `m` agents with slots, and the tasks placed so far."""

    cost: I64
    """i64[k, m], not negative, −1 where a class cannot run."""
    arcs: I64
    """i64[k, d]: the agents looked at for each class."""
    wide: I8
    """u8[k]: whether all agents are looked at instead."""
    tasks: I64
    """How many each class has."""
    slots: I64
    slope: I64
    """The j-th task on an agent costs j · `slope` more; ≥ 0."""
    price: I64
    """What one slot more of each agent would save at most."""
    held: I64
    """i64[m, w]: the classes that each agent has tasks of, w ≥ min(k, most slots)."""
    amount: I64
    """i64[m, w]: how many tasks of each."""
    kinds: I64
    """How many classes that are."""


class Search(NamedTuple):
    """What the search for a path works in. Between two searches nothing is met."""

    worth: I64
    """Per class: the cost of its cheapest arc at these prices."""
    used: I64
    """Per agent: slots taken."""
    distance: I64
    """Per agent, _FAR until it is met."""
    via: I64
    """Per agent: the class that it was reached from."""
    done: I8
    met: I64
    """The agents met."""
    class_distance: I64
    """Per class, −1 until it is met."""
    out_of: I64
    """Per class: the agent that its tasks would leave, −1 for the class that enters."""
    queue: I64
    """The classes met, in order."""


@kernel
def flow(n: Network, s: Search, unplaced: int, work_max: int) -> int:
    """Places all tasks on agents at the least total cost, and forgets what was placed before. A task left out costs `unplaced`:
    above all sums of costs, as many as possible are placed. Returns how many tasks were left out, −1 when it gave up after
    looking at `work_max` arcs; the answer is no use then."""
    for agent in range(n.slots.size):
        n.price[agent] = n.kinds[agent] = s.used[agent] = 0
    left_out = 0
    work = 0
    for source in range(n.tasks.size):
        s.worth[source] = _least_cost(n, source, unplaced)
        left = n.tasks[source]
        while left > 0:
            if work > work_max:
                return -1
            last_agent, last_class, looked = _find_path(n, s, source, unplaced)
            work += looked
            moved = _augment(n, s, source, last_agent, last_class, left)
            if last_agent < 0:
                left_out += moved
            left -= moved
    return left_out


@inlined
def _least_cost(n: Network, klass: int, unplaced: int) -> int:
    """What the next task of a class costs at these prices."""
    least = unplaced
    for i in range(n.slots.size if n.wide[klass] else n.arcs.shape[1]):
        agent = i if n.wide[klass] else n.arcs[klass, i]
        if n.cost[klass, agent] >= 0:
            least = min(least, n.cost[klass, agent] + n.price[agent])
    return least


@inlined
def _find_path(n: Network, s: Search, source: int, unplaced: int) -> tuple[int, int, int]:
    """The shortest path for a task of class `source` to a free slot, or out, on which each task takes the place of the next: the
    agent where it ends (−1 for out), the class whose task goes there, and how many arcs were looked at."""
    s.class_distance[source] = 0
    s.out_of[source] = -1
    s.queue[0] = source
    waiting, looked, agents_met, work = 1, 0, 0, 0
    shortest = _FAR
    last_agent = -1
    last_class = -1
    while True:
        while looked < waiting:
            klass = s.queue[looked]
            looked += 1
            base = s.class_distance[klass] - s.worth[klass]
            if base + unplaced < shortest:
                shortest = base + unplaced
                last_agent = -1
                last_class = klass
            agents_met = _reach_agents(n, s, klass, base, agents_met)
            work += n.slots.size if n.wide[klass] else n.arcs.shape[1]
        nearest = _nearest(s, agents_met)
        work += agents_met
        if nearest < 0 or s.distance[nearest] >= shortest:
            break
        s.done[nearest] = 1
        if s.used[nearest] < n.slots[nearest]:
            reached = s.distance[nearest] + n.slope[nearest] * s.used[nearest] - n.price[nearest]
            if reached < shortest:
                shortest = reached
                last_agent = nearest
                last_class = s.via[nearest]
        for i in range(n.kinds[nearest]):
            klass = n.held[nearest, i]
            if s.class_distance[klass] < 0:
                s.class_distance[klass] = s.distance[nearest]
                s.out_of[klass] = nearest
                s.queue[waiting] = klass
                waiting += 1
    _raise_prices(n, s, shortest, agents_met, waiting)
    return last_agent, last_class, work


@inlined
def _reach_agents(n: Network, s: Search, klass: int, base: int, agents_met: int) -> int:
    """Follows the arcs of a class that lies `base` away at its worth; how many agents are met then."""
    cost, arcs, wide = n.cost[klass], n.arcs[klass], n.wide[klass] != 0
    for i in range(cost.size if wide else arcs.size):
        agent = i if wide else arcs[i]
        if cost[agent] < 0:
            continue
        reached = base + cost[agent] + n.price[agent]
        if reached < s.distance[agent]:
            if s.distance[agent] == _FAR:
                s.met[agents_met] = agent
                agents_met += 1
            s.distance[agent] = reached
            s.via[agent] = klass
    return agents_met


@inlined
def _nearest(s: Search, agents_met: int) -> int:
    """The nearest agent met that is not done, −1 for none."""
    nearest = -1
    least = _FAR
    for i in range(agents_met):
        agent = s.met[i]
        if s.distance[agent] < least and not s.done[agent]:
            nearest = agent
            least = s.distance[agent]
    return nearest


@inlined
def _raise_prices(n: Network, s: Search, shortest: int, agents_met: int, classes_met: int) -> None:
    """Raises the prices of what lies nearer than the path is long, so that the next search starts from the least cost again, and
    forgets the distances."""
    for i in range(agents_met):
        agent = s.met[i]
        if s.distance[agent] < shortest:
            n.price[agent] += shortest - s.distance[agent]
        s.distance[agent] = _FAR
        s.done[agent] = 0
    for i in range(classes_met):
        klass = s.queue[i]
        if s.class_distance[klass] < shortest:
            s.worth[klass] += shortest - s.class_distance[klass]
        s.class_distance[klass] = -1


@inlined
def _augment(n: Network, s: Search, source: int, last_agent: int, last_class: int, most: int) -> int:
    """Moves as many tasks along the path as it holds, up to `most`; how many."""
    moved = most
    if last_agent >= 0:
        moved = 1 if n.slope[last_agent] > 0 else min(moved, n.slots[last_agent] - s.used[last_agent])
    klass = last_class
    while klass != source:
        moved = min(moved, _amount(n.held, n.amount, n.kinds, s.out_of[klass], klass))
        klass = s.via[s.out_of[klass]]
    if last_agent >= 0:
        s.used[last_agent] += moved
        _put(n.held, n.amount, n.kinds, last_agent, last_class, moved)
    klass = last_class
    while klass != source:
        agent = s.out_of[klass]
        _put(n.held, n.amount, n.kinds, agent, klass, -moved)
        klass = s.via[agent]
        _put(n.held, n.amount, n.kinds, agent, klass, moved)
    return moved


@kernel
def _put(held: I64, amount: I64, kinds: I64, agent: int, klass: int, more: int) -> None:
    """Adds `more` tasks (or takes them away) of a class at an agent; a class without tasks leaves the list."""
    for i in range(kinds[agent]):
        if held[agent, i] == klass:
            amount[agent, i] += more
            if amount[agent, i] == 0:
                kinds[agent] -= 1
                held[agent, i] = held[agent, kinds[agent]]
                amount[agent, i] = amount[agent, kinds[agent]]
            return
    held[agent, kinds[agent]] = klass
    amount[agent, kinds[agent]] = more
    kinds[agent] += 1


@kernel
def _amount(held: I64, amount: I64, kinds: I64, agent: int, klass: int) -> int:
    for i in range(kinds[agent]):
        if held[agent, i] == klass:
            return int(amount[agent, i])
    return 0


@allocating
def _cheapest(cost: I64, price: I64, klass: int, arcs: I64, count: int) -> None:
    """The `count` agents that cost a class least at these prices, into its `arcs`. Where the looking begins depends on the class:
    of equal agents not all classes take the same."""
    agents = price.size
    value = np.full(count, _FAR, np.int64)
    first = int(np.uint64(klass + 1) * _MULTIPLIER >> np.uint64(33)) % agents
    for i in range(agents):
        agent = first + i if first + i < agents else first + i - agents
        if cost[klass, agent] < 0:
            continue
        found = cost[klass, agent] + price[agent]
        at = count - 1
        if found >= value[at]:
            continue
        while at > 0 and value[at - 1] > found:
            value[at] = value[at - 1]
            arcs[klass, at] = arcs[klass, at - 1]
            at -= 1
        value[at] = found
        arcs[klass, at] = agent


@allocating
def _allocate_search(classes: int, agents: int) -> Search:
    return Search(
        worth=np.zeros(classes, np.int64), used=np.zeros(agents, np.int64), distance=np.full(agents, _FAR, np.int64),
        via=np.empty(agents, np.int64), done=np.zeros(agents, np.uint8), met=np.empty(agents, np.int64),
        class_distance=np.full(classes, -1, np.int64), out_of=np.empty(classes, np.int64), queue=np.empty(classes, np.int64),
    )  # fmt: skip


@allocating
def assign(cost: I64, count: I64, slots: I64, slope: I64, work_max: int, held: I64, amount: I64, kinds: I64) -> int:
    """`flow` by the shape of the batch, for costs below 2^40: with up to FLOW_CLASSES classes all agents are looked at and no
    answer costs less; with more, first FLOW_ARCS cheap agents and as many others a class, then those that are worth it at the
    prices found so. Classes that were left out look at everyone."""
    classes, agents = cost.shape
    price = np.zeros(agents, np.int64)
    most = min(count.sum(), slots.sum())
    unplaced = (2 * most + 2) * (cost.max() + slope.max() * count.sum() + 1)
    pruned = classes > k.FLOW_CLASSES and agents > 2 * k.FLOW_ARCS
    wide = np.full(classes, 0 if pruned else 1, np.uint8)
    arcs = np.zeros((classes, 2 * k.FLOW_ARCS if pruned else 0), np.int64)
    network = Network(cost, arcs, wide, count, slots, slope, price, held, amount, kinds)
    search = _allocate_search(classes, agents)
    if not pruned:
        return flow(network, search, unplaced, work_max)
    for klass in range(classes):
        _cheapest(cost, price, klass, arcs, k.FLOW_ARCS)
        for i in range(k.FLOW_ARCS, 2 * k.FLOW_ARCS):
            mixed = np.uint64(klass * 2 * k.FLOW_ARCS + i + 1) * _MULTIPLIER
            arcs[klass, i] = int((mixed ^ (mixed >> np.uint64(29))) * _MULTIPLIER >> np.uint64(33)) % agents
    left_out = 0
    for turn in range(k.FLOW_ROUNDS):
        left_out = flow(network, search, unplaced, work_max)
        if left_out < 0:
            return left_out
        if turn > 0 and left_out == 0:
            break
        missing = count.copy()
        for klass in range(classes):
            _cheapest(cost, price, klass, arcs, 2 * k.FLOW_ARCS)
        # Where tasks lie now stays open to them: the next answer is no worse.
        lying = np.zeros(classes, np.int64)
        for agent in range(agents):
            for i in range(kinds[agent]):
                klass = held[agent, i]
                missing[klass] -= amount[agent, i]
                lying[klass] += 1
                arcs[klass, 2 * k.FLOW_ARCS - min(lying[klass], k.FLOW_ARCS)] = agent
        for klass in range(classes):
            wide[klass] = missing[klass] > 0 or lying[klass] > k.FLOW_ARCS
    return left_out
