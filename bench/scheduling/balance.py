"""The `balance` benchmark slows down a third of the agents in the middle of a run (target Q8).

Agents have one slot and a speed of 0.5, 1 or 2, which the policy does not know. Tasks are long, report their progress and save
checkpoints. Each seed runs three times: with rebalancing, without rebalancing, and without any slowdown.
"""

import heapq
from dataclasses import dataclass

import numpy as np

from bench.scheduling.contract import Report, Request
from bench.scheduling.engine import ENDED, SECOND_US, Engine, Task, agent_told, class_told
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.policy import Policy

AGENTS = 96
SPEEDS = (0.5, 1.0, 2.0)
SLOWED_TIMES = 4
SLOWED_SHARE = 1 / 3
LOAD = 0.5
"""Offered load while tasks arrive."""
MEAN_S = 300.0
SIGMA = 0.8
SPAN_S = 600
SLOW_AT_S = 600
"""Time at which a third of the agents slow down. Tasks arrive for SPAN_S, and the run continues until all have finished."""
REPORT_US = 2 * SECOND_US
"""Interval between an attempt's progress reports. Every fifth report also saves a checkpoint."""
CHECKPOINT_EVERY = 5
REVOKED_US = 20_000
"""Delay from the decision to revoke an attempt until its task is ready again."""
BEGIN_US = 500_000
"""Startup time of an attempt, which covers its delivery to the agent and reading its checkpoint."""
SEEDS = tuple(range(20))
TIMES_MAX = 0.8
BEAT, SLOW, BACK = 2, 3, 4


@dataclass(slots=True)
class Work:
    """The progress of an attempt, in µs of work on an agent of speed 1."""

    since_us: int
    done: float
    at_us: int
    saved: float
    reports: int = 0


class Balance(Engine):
    """An engine whose agents can change speed while they work."""

    def __init__(self, seed: int, slows: bool, moves: bool) -> None:
        rng = np.random.default_rng(seed)
        speeds = np.repeat(SPEEDS, AGENTS // len(SPEEDS))
        rate = LOAD * speeds.sum() / MEAN_S
        arrival = np.cumsum(rng.exponential(1 / rate, int(rate * SPAN_S * 1.5)))
        arrival = arrival[arrival < SPAN_S]
        takes = rng.lognormal(np.log(MEAN_S) - SIGMA * SIGMA / 2, SIGMA, arrival.size)
        tasks = [Task(i, 0, int(when * SECOND_US), int(takes[i] * SECOND_US)) for i, when in enumerate(arrival)]
        agents = [agent_told(number) for number in range(AGENTS)]
        super().__init__(Policy(moves=moves), agents, [class_told(0)], tasks)
        self.speed = rng.permutation(speeds)
        self.slowed = rng.choice(AGENTS, int(AGENTS * SLOWED_SHARE), replace=False)
        self.foreign = np.zeros(AGENTS, np.uint16)
        """Each agent's load from other programs, in basis points."""
        self.work: dict[int, Work] = {}
        self.saved: dict[int, float] = {}
        self.moves: list[tuple[int, int, int]] = []
        """(time, task, number of running attempts) for each revoked attempt."""
        heapq.heappush(self._events, (k.MOVE_BEAT_US, 0, BEAT))
        if slows:
            heapq.heappush(self._events, (SLOW_AT_S * SECOND_US, 0, SLOW))

    def begins(self, number: int, agent: int, now: int) -> None:
        task = self.tasks[number]
        task.agent = agent
        if task.start_us < 0:
            task.start_us = now
        saved = self.saved.get(number, 0.0)
        self.work[number] = Work(now, saved, now + BEGIN_US, saved)
        self._told.rows.append((col.OP_TAKEN, number, 0, agent, 0, 0, task.ready_us, 0, 0, 0, 0, 0))
        self._ends(number)

    def _ends(self, number: int) -> None:
        """Schedules the end of an attempt, based on its agent's current speed."""
        task, work = self.tasks[number], self.work[number]
        task.end_us = work.at_us + int((task.run_us - work.done) / self.speed[task.agent]) + 1
        heapq.heappush(self._events, (task.end_us, number, ENDED))

    def _end(self, number: int, now: int) -> None:
        # Ignore an end event that was scheduled before the attempt was revoked or slowed down.
        if number in self.work and self.tasks[number].end_us == now:
            ran = now - self.work.pop(number).since_us
            self._told.rows.append((col.OP_FREED, number, 0, self.tasks[number].agent, 0, 0, 0, ran, 0, 0, 0, 0))

    def happens(self, kind: int, number: int, now: int) -> None:
        if kind == BEAT:
            self._beat(now)
        elif kind == SLOW:
            self._proceed(now)
            self.speed[self.slowed] /= SLOWED_TIMES
            self.foreign[self.slowed] = k.SCALE - k.SCALE // SLOWED_TIMES
            for held in list(self.work):
                if self.tasks[held].agent in self.slowed:
                    self._ends(held)
        elif kind == BACK and number in self.work:
            work = self.work.pop(number)
            self.saved[number] = work.saved
            self._told.rows.append((col.OP_FREED, number, 0, self.tasks[number].agent, 0, 0, 0, 0, 0, 0, 0, 0))
            self._told.rows.append((col.OP_READY, number, 0, 0, 0, 0, now, 0, 0, 0, 0, 0))

    def _proceed(self, now: int) -> None:
        for number, work in self.work.items():
            if now > work.at_us:
                work.done += (now - work.at_us) * self.speed[self.tasks[number].agent]
                work.at_us = now

    def _beat(self, now: int) -> None:
        """Simulates one round of heartbeats, in which agents report their load and progress."""
        self._proceed(now)
        self._tell_loads()
        if now % REPORT_US == 0:
            for number, work in self.work.items():
                work.reports += 1
                saves = work.reports % CHECKPOINT_EVERY == 0
                if saves:
                    work.saved = work.done
                bp = min(int(work.done / self.tasks[number].run_us * k.SCALE), k.SCALE)
                self._told.progress.append((number, bp, col.CHECKPOINTED if saves else 0))
        if self._events:
            heapq.heappush(self._events, (now + k.MOVE_BEAT_US, 0, BEAT))

    def _tell_loads(self) -> None:
        """Reports each agent's CPU load. A busy agent is fully loaded, and an idle agent reports the load from other programs."""
        load = np.zeros((AGENTS, 3), np.uint16)
        load[:, 0] = self.foreign
        load[[self.tasks[number].agent for number in self.work], 0] = k.SCALE
        self._told.load_agent = np.arange(AGENTS, dtype=np.uint32)
        self._told.load_bp = load.ravel()
        self._told.load_age_ms = np.zeros(AGENTS, np.uint32)

    def _turn(self, now: int) -> None:
        super()._turn(now)
        found = self.policy.revoke(now)
        if found is None:
            return
        for number in np.frombuffer(found.task_ids, np.uint64)[1::2].tolist():
            self.moves.append((now, number, len(self.work)))
            heapq.heappush(self._events, (now + REVOKED_US, number, BACK))

    def completion_s(self) -> float:
        """Returns the mean number of seconds from a task's arrival to its completion."""
        return float(np.mean([task.end_us - task.ready_us for task in self.tasks])) / SECOND_US

    def most_moved(self) -> float:
        """Returns the most moves in any window of the rate limit, as a fraction of the limit. Returns 0 if nothing moved."""
        shares = [0.0]
        for i, (when, _, running) in enumerate(self.moves):
            within = sum(when - k.MOVED_WINDOW_US < other <= when for other, *_ in self.moves[: i + 1])
            shares.append(within / max(1, int(k.MOVED_SHARE * running)))
        return max(shares)

    def shortest_pause_s(self) -> float:
        """Returns the shortest time in seconds between two moves of the same task, or infinity if no task moved twice."""
        pauses = [float("inf")]
        before: dict[int, int] = {}
        for when, number, _ in self.moves:
            if number in before:
                pauses.append((when - before[number]) / SECOND_US)
            before[number] = when
        return min(pauses)


def run(request: Request) -> Report:
    """Runs the requested seeds, or twenty by default."""
    seeds = request.seeds or SEEDS
    report = Report("balance", seeds)
    means: dict[str, list[float]] = {"moves": [], "stays": [], "steady": []}
    steady, most, pause = 0, 0.0, float("inf")
    for seed in seeds:
        for variant, slows, moves in (("moves", True, True), ("stays", True, False), ("steady", False, True)):
            engine = Balance(seed, slows, moves)
            engine.run()
            means[variant].append(engine.completion_s())
            metric = {"mean_completion_s": means[variant][-1], "moves": len(engine.moves), "offered_load": LOAD}
            report.row(
                "speeds", "ours", variant=variant, seed=seed, feasible=True, value=means[variant][-1], metric=metric,
                decide_ms=engine.decide_ms,
            )  # fmt: skip
            engine.write(request.decisions, "speeds", "ours", variant=variant, seed=seed)
            if not slows:
                steady += len(engine.moves)
            most, pause = max(most, engine.most_moved()), min(pause, engine.shortest_pause_s())
    for variant, found in means.items():
        report.group(f"mean completion s, {variant}", found)
    report.mark("Q8", "mean completion / without rebalancing", sum(means["moves"]) / sum(means["stays"]), TIMES_MAX)
    report.mark("Q8", "moves under steady load", steady, 0)
    report.mark("Q8", "most moves in 10 s / allowed", most, 1.0)
    report.mark("Q8", "s between moves of one task", min(pause, 1e9), k.MOVE_PAUSE_US / SECOND_US, at_least=True)
    return report
