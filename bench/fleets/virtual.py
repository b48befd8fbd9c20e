"""Runs the real policy, feed and state machine in virtual time, with scripted agents."""

from __future__ import annotations

import heapq
import itertools
import uuid
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from bench.fleets.scripted_agent import ScriptedAgent
from bench.fleets.work import Work, Worker
from taskquorum_server._native import Busy, Outcome, VirtualNode
from taskquorum_server.node import commands as cmd
from taskquorum_server.scheduling.explain import explain
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.runner import Stats, propose

HEARTBEAT_S: Final = 0.5
DELIVERY_S: Final = 0.001
_TURNS_MAX: Final = 1_000
"""More turns at one time would mean that the policy and the state machine disagree for good."""
_RETRY: Final = cmd.RetryPolicy(max_attempts=3, backoff_ms=200, factor_milli=2_000, max_backoff_ms=60_000)
_NULL: Final = msgspec.Raw(b"null")


class VirtualCluster:
    """With `is_direct` off, every task goes through the policy."""

    def __init__(self, workers: Iterable[Worker] = (), is_direct: bool = True) -> None:
        self.node = VirtualNode(round(HEARTBEAT_S * 1000))
        self.policy = Policy(direct=is_direct)
        self.stats = Stats()
        self.agents: dict[str, ScriptedAgent] = {}
        self.works: dict[str, Work] = {}
        self.after_turn: Callable[[], None] = lambda: None
        """Called whenever the policy has nothing more to decide, and the agents have their assignments."""
        self._deliveries = 0
        self._term = 0
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = itertools.count(1)
        for worker in workers:
            self.add(worker)
        self._beat()

    @property
    def now(self) -> float:
        return self.node.now_us / 1e6

    def add(self, worker: Worker) -> Worker:
        """Starts an agent, or restarts it if it is running."""
        if worker.name in self.agents:
            self.agents[worker.name].leave()
        self.agents[worker.name] = ScriptedAgent(self, worker)
        return worker

    def later(self, delay_s: float, action: Callable[[], object]) -> None:
        def run() -> None:
            action()

        heapq.heappush(self._events, (self.node.now_us + round(delay_s * 1e6), next(self._numbers), run))

    def run(self, *commands: cmd.Command) -> list[Outcome]:
        return self.node.run(b"[%b]" % cmd.encode_all(commands))

    def submit(self, *works: Work) -> Sequence[Work]:
        """Submits separate tasks in one request."""
        self.accept(*(cmd.Submit(work.tenant, [self.spec_of(work)]) for work in works))
        return works

    def submit_graph(self, stages: Sequence[Sequence[Work]]) -> Work:
        """Submits a graph in which each stage depends on the one before, and returns its parent."""
        parent = Work(task_type="graph")
        specs = [msgspec.structs.replace(self.spec_of(parent), join=cmd.Join())]
        before: list[str] = []
        for stage in stages:
            specs += [msgspec.structs.replace(self.spec_of(work), parent_id=parent.id, dependencies=before) for work in stage]
            before = [work.id for work in stage]
        self.accept(cmd.Submit(parent.tenant, specs))
        return parent

    def accept(self, *commands: cmd.Command) -> list[Outcome]:
        """Runs commands that must not be refused."""
        outcomes = self.run(*commands)
        for outcome in outcomes:
            assert not outcome.refusal, f"{outcome.field}: {outcome.detail}"
        return outcomes

    def spec_of(self, work: Work) -> cmd.TaskSpec:
        """Gives a task its id, and returns the form in which it is submitted."""
        work.id = str(uuid.UUID(int=next(self._numbers) * 0x9E3779B97F4A7C15F39CC0605CEDC835 % 2**128))
        work.submitted = self.now
        self.works[work.id] = work
        need = cmd.CapabilityNeed(round(work.level * 10_000), 1_000 if work.prefers_higher_level else 0)
        resources = {"slots": work.slots} | ({"gpu_milli": work.gpu_milli} if work.gpu_milli else {})
        concurrency = cmd.Concurrency(work.key, 1) if work.key else None
        gang = cmd.Gang(*work.gang) if work.gang else None
        rate_limit = cmd.RateLimit(work.task_type, work.per_minute) if work.per_minute else None
        return cmd.TaskSpec(
            work.id,
            work.task_type,
            _NULL,
            _RETRY,
            priority=work.priority,
            requirements=cmd.Requirements({"code": need} if work.level else {}, resources),
            deadline_wall_us=0 if work.deadline_s is None else self.node.wall_us + round(work.deadline_s * 1e6),
            idempotent=work.idempotent,
            preemptible=work.preemptible,
            start=cmd.StartRules(concurrency, rate_limit, gang) if concurrency or rate_limit or gang else None,
            expected_ms=round(work.seconds * 1000) if work.is_announced else 0,
            sharing=cmd.Sharing(writes=[work.writes]) if work.writes else None,
        )

    def status_of(self, work: Work) -> str:
        status: str = msgspec.json.decode(self.node.task(work.id) or b"{}")["status"]
        return status

    def explain(self, work: Work) -> dict[str, Any]:
        return explain(uuid.UUID(work.id).bytes, work.task_type, {}, len(self.agents))(self.policy, self.node.now_us)

    def sleep(self, seconds: float) -> None:
        until = self.now + seconds
        self.later(seconds, lambda: None)
        self.run_until(lambda: self.now >= until - 1e-6, seconds + 1)

    def finish(self, works: Iterable[Work], limit_s: float = 600) -> float:
        """Runs until the tasks have ended, and returns how long that took."""
        began = self.now
        left = list(works)

        def have_ended() -> bool:
            while left and left[-1].status:
                left.pop()
            return not left

        self.run_until(have_ended, limit_s)
        return self.now - began

    def run_until(self, is_done: Callable[[], bool], limit_s: float = 600) -> None:
        limit_us = self.node.now_us + round(limit_s * 1e6)
        self._turn()
        while not is_done():
            policy_us = self.node.now_us + max(1, self.policy.idle_ms(self.node.now_us)) * 1000
            next_us = min(self._events[0][0], self.node.next_timer_us() or policy_us, policy_us)
            if next_us > limit_us:
                unfinished = [work for work in self.works.values() if not work.status]
                raise TimeoutError(f"after {limit_s} s, {len(unfinished)} tasks are unfinished, such as {unfinished[:3]}")
            self.node.advance(max(next_us, self.node.now_us + 1))
            while self._events[0][0] <= self.node.now_us:
                heapq.heappop(self._events)[2]()
            self._turn()

    def _turn(self) -> None:
        now_us = self.node.now_us
        is_quiet = False
        for _ in range(_TURNS_MAX):
            if (batch := self.node.policy_wait(0)) is not None:
                self._term = batch.term
                self.policy.apply(batch, now_us)
            elif is_quiet:
                break
            is_quiet = not propose(self.policy, self.node, self._term, now_us, Busy, self.stats, lambda _: False)
        else:
            raise RuntimeError(f"the policy was still deciding after {_TURNS_MAX} turns at one time")
        for task_id, status in self.node.take_ended_tasks():
            if task_id in self.works:
                self.works[task_id].status = status
        for name in self.node.take_woken_agents():
            self._deliveries += 1
            self.later(DELIVERY_S, partial(self._deliver, name))
        if not self._deliveries:
            self.after_turn()

    def _deliver(self, name: str) -> None:
        self._deliveries -= 1
        if name in self.agents:
            self.agents[name].poll()

    def _beat(self) -> None:
        workers = [agent.worker for agent in self.agents.values()]
        self.node.beat([(one.name, (round(one.cpu * 10_000), round(one.memory * 10_000), 0)) for one in workers])
        self.later(HEARTBEAT_S, self._beat)
