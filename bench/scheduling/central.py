"""Simple baseline schedulers: a central FIFO queue, and per-agent queues that tasks join on arrival."""

import heapq

import numpy as np
from numpy.typing import NDArray

from bench.scheduling.engine import SECOND_US


def central_waits_s(arrival: NDArray[np.int64], service: NDArray[np.int64], agents: int) -> NDArray[np.float64]:
    """Returns each task's wait in seconds with one FIFO queue and `agents` slots. Inputs are in µs, in arrival order."""
    free = [0] * agents
    waits = np.empty(arrival.size)
    for i, (now, takes) in enumerate(zip(arrival.tolist(), service.tolist(), strict=True)):
        start = max(now, heapq.heappop(free))
        waits[i] = (start - now) / SECOND_US
        heapq.heappush(free, start + takes)
    return waits


def bound_waits_s(
    arrival: NDArray[np.int64], service: NDArray[np.int64], agents: int, rng: np.random.Generator, choices: int
) -> NDArray[np.float64]:
    """Returns each task's wait in seconds if it joins the shortest queue among `choices` random agents on arrival.

    Choosing among all agents is join-the-shortest-queue (JSQ), and choosing among one is random placement. A queue's length
    includes the running task.
    """
    ends: list[list[int]] = [[] for _ in range(agents)]
    waits = np.empty(arrival.size)
    for i, (now, takes) in enumerate(zip(arrival.tolist(), service.tolist(), strict=True)):
        asked = range(agents) if choices >= agents else rng.choice(agents, choices, replace=False).tolist()
        best, shortest = -1, 1 << 60
        for agent in asked:
            queue = ends[agent]
            while queue and queue[0] <= now:
                queue.pop(0)
            if len(queue) < shortest:
                best, shortest = agent, len(queue)
        start = max(now, ends[best][-1]) if ends[best] else now
        waits[i] = (start - now) / SECOND_US
        ends[best].append(start + takes)
    return waits
