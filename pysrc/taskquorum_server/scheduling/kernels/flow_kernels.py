"""Assigns a batch of tasks to agents at the lowest total cost, using a min-cost flow from task classes to agent slots.

The algorithm is successive shortest paths with prices (Ahuja, Magnanti and Orlin, Network Flows, 1993, section 9.7). With one
task per class and one slot per agent, it is the assignment method of Jonker and Volgenant (Computing 38, 1987). Classes are added
one at a time, and all arithmetic uses integers.

Invariants between two path searches:

* The tasks placed so far are placed at the lowest possible cost.
* For every added class c and every arc to an agent a, cost[c, a] + price[a] ≥ worth[c]. Equality holds if a has tasks of c.
"""

from typing import NamedTuple

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I8, I64
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel

_FAR = 1 << 60
_MULTIPLIER = np.uint64(0x9E3779B97F4A7C15)


class Network(NamedTuple):
    """A flow network of `k` classes of identical tasks and `m` agents with slots, together with the placement so far."""

    cost: I64
    """Non-negative cost of each class on each agent, or −1 if the class cannot run there. i64[k, m]."""
    arcs: I64
    """Candidate agents for each class, as i64[k, d]."""
    wide: I8
    """Whether a class considers all agents instead of only those in `arcs`, as u8[k]."""
    tasks: I64
    """Number of tasks in each class."""
    slots: I64
    slope: I64
    """Non-negative congestion cost of each agent. The j-th task on an agent costs an extra j · `slope`."""
    price: I64
    """Dual price of each agent: the most that one additional slot on it could save."""
    held: I64
    """Classes that have tasks on each agent, as i64[m, w] with w ≥ min(k, largest slot count)."""
    amount: I64
    """Number of tasks for each entry of `held`, as i64[m, w]."""
    kinds: I64
    """Number of entries of `held` that are in use for each agent."""


class Search(NamedTuple):
    """Scratch space for the shortest-path search. All nodes are marked unvisited between two searches."""

    worth: I64
    """For each class, the lowest value of cost plus agent price over all of its candidate agents."""
    used: I64
    """Number of slots in use on each agent."""
    distance: I64
    """Distance to each agent, or _FAR if the search has not reached it."""
    via: I64
    """Class from which the search reached each agent."""
    done: I8
    met: I64
    """Agents that the search has reached."""
    class_distance: I64
    """Distance to each class, or −1 if the search has not reached it."""
    out_of: I64
    """For each class on a search path, the agent from which one of its tasks would be displaced. It is −1 for the class at the
    start of the path.
    """
    queue: I64
    """Classes that the search has reached, in the order in which they were reached."""


@kernel
def flow(n: Network, s: Search, unplaced: int, work_max: int) -> int:
    """Discards the previous placement and places all tasks at the lowest total cost.

    A task that is left unplaced costs `unplaced`. If that exceeds every possible sum of costs, as many tasks as possible are
    placed. Returns the number of unplaced tasks. Returns −1, leaving an unusable result, if it gave up after examining `work_max`
    arcs.
    """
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
    """Returns the lowest cost, including the agent's current price, of placing one more task of a class. The result is at most
    `unplaced`.
    """
    least = unplaced
    for i in range(n.slots.size if n.wide[klass] else n.arcs.shape[1]):
        agent = i if n.wide[klass] else n.arcs[klass, i]
        if n.cost[klass, agent] >= 0:
            least = min(least, n.cost[klass, agent] + n.price[agent])
    return least


@inlined
def _find_path(n: Network, s: Search, source: int, unplaced: int) -> tuple[int, int, int]:
    """Finds the shortest augmenting path for a task of class `source`.

    Each task on the path displaces the next one, and the last task either takes a free slot or stays unplaced. Returns the final
    agent (−1 for unplaced), the class of the last task, and the number of arcs examined.
    """
    s.class_distance[source] = 0
    s.out_of[source] = -1
    s.queue[0] = source
    waiting = 1
    looked = 0
    agents_met = 0
    work = 0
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
    """Updates the shortest known distance to each agent that a class can run on, as in Dijkstra's algorithm.

    `base` is the class's own distance minus `Search.worth`. Returns the number of agents that the search has now reached.
    """
    cost = n.cost[klass]
    arcs = n.arcs[klass]
    wide = n.wide[klass] != 0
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
    """Returns the agent with the smallest distance among those that the shortest-path search has reached but not yet expanded, or
    −1.
    """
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
    """Updates the dual prices after a shortest-path search, and resets the distances for the next search.

    `shortest` is the length of the path that was found. Each agent or class at a smaller distance from the start of the search
    has its price raised by the difference. This maintains the optimality condition of the min-cost flow.
    """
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
    """Moves up to `most` tasks along the augmenting path that `_find_path` found, and returns how many it moved."""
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
    """Changes an agent's task count for a class by `more`, and removes the class from the agent's list if the count reaches 0."""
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
    """Writes the `count` agents with the lowest cost plus price for a task class to `arcs[klass]`.

    The scan starts at a different agent for each class, so that classes do not all choose the same agents when costs are equal.
    """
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
    """Runs `flow` with a strategy that suits the size of the batch. Costs must be below 2^40.

    With up to FLOW_CLASSES classes, all agents are considered and the result is optimal. With more, each class starts with
    FLOW_ARCS cheap agents and as many random ones. Later rounds use the agents that are cheapest at the resulting prices, and
    classes with unplaced tasks then consider all agents.
    """
    classes, agents = cost.shape
    price = np.zeros(agents, np.int64)
    most = min(count.sum(), slots.sum())
    unplaced = int((2 * most + 2) * (cost.max() + slope.max() * count.sum() + 1))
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
        # Keep the agents that each class uses now among its candidates, so that the next round cannot produce a worse result.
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
