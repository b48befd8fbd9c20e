"""Measures demand on the leader, at once or as soon as it exceeds a number.

The policy thread counts the tasks (`scheduling/demand.py`), so the event loop does no work per task. While a request waits, the
tasks are counted again only after the state has changed, or while a rate limit may open.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec import UNSET

from taskquorum.errors import BusyError, ProblemError
from taskquorum_server.features.demand.isolated_tasks import IsolatedTasks
from taskquorum_server.features.demand.schema import Demand
from taskquorum_server.features.task_types.catalog import usual_durations
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.node.node import Failed, Node
from taskquorum_server.scheduling.agent_description import AgentDescription
from taskquorum_server.scheduling.constants import DURATION_US
from taskquorum_server.scheduling.policy_queries import PolicyQueries

if TYPE_CHECKING:
    from taskquorum_server.scheduling.demand import Count, DemandCounter
    from taskquorum_server.scheduling.policy import Policy

CHECK_S: Final = 0.05
"""How often a waiting request checks whether the state has changed."""
RECOUNT_S: Final = 0.5
IDLE_RECOUNT_S: Final = 10.0
REST: Final = 10
"""Waiting requests pause so that together they use at most 1/N of the policy thread's time, where N is this value."""
TENANT_REQUESTS_MAX: Final = 64
REQUESTS_MAX: Final = 1_024
QUERIES_MAX: Final = 16
"""Maximum number of counts in the policy's queue of queries, which `explain` uses too. One tenant has TENANT_QUERIES_MAX."""
TENANT_QUERIES_MAX: Final = 2
METRIC_S: Final = 0.5
"""A scrape waits this long for the policy thread, and then leaves out the demand."""
OTHER_TYPES: Final = "(other)"
DURATIONS_FRESH_S: Final = 10.0
DURATIONS_CACHED_MAX: Final = 10_000
_NO_TASK: Final = bytes(16)


async def outcome_of(start: Callable[[Callable[..., None], Failed], None]) -> Any:
    """Awaits a function that takes one callback for its result and one for its error, from within an asyncio task."""
    done = asyncio.get_running_loop().create_future()
    start(
        lambda result=None: None if done.done() else done.set_result(result),
        lambda problem: None if done.done() else done.set_exception(problem),
    )
    return await done


class DemandMeter:
    """Measures demand. Use it only from the event loop's thread."""

    def __init__(self, node: Node, policy: PolicyQueries) -> None:
        self._node = node
        self._policy = policy
        self._counter: DemandCounter | None = None
        self._isolated = IsolatedTasks(node.native)
        self._requests: Counter[str | None] = Counter()
        self._queries = asyncio.Semaphore(QUERIES_MAX)
        self._tenant_queries: dict[str | None, asyncio.Semaphore] = {}
        self._scrapes: set[asyncio.Task[None]] = set()
        self._durations: dict[tuple[str, str], tuple[float, float]] = {}
        """For each tenant and task type, the time until which the entry is fresh, and the usual duration in milliseconds."""

    @property
    def is_ready(self) -> bool:
        """Whether this node is the leader and its policy is loaded."""
        return self._policy.is_ready

    async def measure(
        self, agent: AgentDescription, pool: str, caller: str | None, above: int, may_wait: Callable[[], bool]
    ) -> Demand:
        """Returns the demand once more than `above` tasks are ready, or `may_wait` returns False.

        `caller` is the tenant that the request's token is bound to. Raises UnavailableError if this node stops being the leader.
        """
        if self._requests[caller] >= TENANT_REQUESTS_MAX * (1 if caller else 4) or self._requests.total() >= REQUESTS_MAX:
            raise BusyError("too many demand requests are in progress. Retry in a second, without wait_ms", retry_after_s=1)
        self._requests[caller] += 1
        own_queries = self._tenant_queries.setdefault(caller, asyncio.Semaphore(TENANT_QUERIES_MAX))
        before = -1
        try:
            while True:
                async with own_queries:
                    revision = self._revision()
                    is_last = not may_wait()
                    count, cost_s = await self._count(agent, pool, caller is not None, revision)
                if count.ready > above or is_last:
                    return await self._shown(count, agent.tenant or DEFAULT_TENANT, pool)
                rest_until = time.monotonic() + REST * cost_s * self._requests.total()
                # A change can be readable a moment before the policy receives it, so a new revision is counted twice.
                recount_at = time.monotonic() + (RECOUNT_S if count.may_grow or revision != before else IDLE_RECOUNT_S)
                before = revision
                while may_wait() and self.is_ready:
                    await asyncio.sleep(CHECK_S)
                    now = time.monotonic()
                    if now >= rest_until and (now >= recount_at or self._revision() != revision):
                        break
        finally:
            self._requests -= Counter([caller])
            if caller not in self._requests:
                del self._tenant_queries[caller]

    def by_task_type(self, then: Callable[[Mapping[str, int]], None]) -> None:
        """Passes the ready tasks of each type to `then`, for the metric. The result is empty unless this node is the leader."""

        async def scrape() -> None:
            try:
                count, _ = await asyncio.wait_for(self._count(None, "", True, self._revision()), METRIC_S)
            except ProblemError, TimeoutError:
                then({})
                return
            others = count.ready - sum(count.task_types.values())
            then(count.task_types | ({OTHER_TYPES: others + count.task_types.get(OTHER_TYPES, 0)} if others else {}))

        if not self.is_ready or self._node.native.is_fenced:
            then({})
            return
        task = asyncio.ensure_future(scrape())
        self._scrapes.add(task)
        task.add_done_callback(self._scrapes.discard)

    def _revision(self) -> int:
        return self._node.native.task_status(_NO_TASK)[0]

    async def _count(self, agent: AgentDescription | None, pool: str, is_private: bool, revision: int) -> tuple[Count, float]:
        """Returns the count, including isolated tasks, and the seconds of processor time that it took the policy thread."""

        def query(policy: Policy, now_us: int) -> tuple[Count, float] | None:
            # This import needs numpy, which only the policy thread loads.
            from taskquorum_server.scheduling.demand import DemandCounter, UnfinishedError

            self._counter = self._counter or DemandCounter(lambda task_id: self._node.native.task_budget(task_id)[0])
            began_s = time.thread_time()
            try:
                return self._counter.count(policy.view, now_us, agent, pool, is_private), time.thread_time() - began_s
            except UnfinishedError:
                return None

        isolated, is_complete = await self._isolated.current(revision)
        found: tuple[Count, float] | None = None
        async with self._queries:
            while found is None:
                found = await outcome_of(partial(self._policy.submit, query))
        count, cost_s = found
        alone = [task["task_type"] for tenant, task in isolated if agent is None or agent.can_run(tenant, task)]
        return count.with_isolated(alone)._replace(may_grow=count.may_grow or not is_complete), cost_s

    async def _shown(self, count: Count, tenant: str, pool: str) -> Demand:
        usual_ms = await self._usual_ms(tenant, list(count.unpredicted))
        predicted_ms = count.predicted_us / 1000 + sum(
            tasks * (usual_ms[name] - DURATION_US / 1000) for name, tasks in count.unpredicted.items()
        )
        return Demand(
            ready=count.ready,
            running=count.running,
            total=count.ready + count.running,
            agents=count.agents,
            predicted_ms=round(predicted_ms),
            task_types={name: tasks for name, tasks in count.task_types.items() if tasks},
            pool_agents=count.pool_agents if pool else UNSET,
        )

    async def _usual_ms(self, tenant: str, task_types: list[str]) -> dict[str, float]:
        """Returns the usual duration of each type from the tenant's own completed tasks, which a new leader knows too."""
        now = time.monotonic()
        cached = {name: self._durations.get((tenant, name), (now, 0.0)) for name in task_types}
        usual = {name: duration_ms for name, (fresh_until, duration_ms) in cached.items() if fresh_until > now}
        if missing := [name for name in task_types if name not in usual]:
            found = await asyncio.to_thread(usual_durations, self._node.native, tenant, missing)
            if len(self._durations) >= DURATIONS_CACHED_MAX:
                self._durations = {}
            for name in missing:
                usual[name] = found[name].p50_ms if name in found else DURATION_US / 1000
                self._durations[tenant, name] = (now + DURATIONS_FRESH_S, usual[name])
        return usual
