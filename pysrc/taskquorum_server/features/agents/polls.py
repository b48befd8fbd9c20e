"""The poll of older SDKs: heartbeat, reports and new assignments in one exchange.

A poll forwards a heartbeat and proposes what it carries as one group, both at once; it answers as soon as results are applied,
else when there is something to fetch, else empty at `wait_ms`.

What always holds:

* At most one poll an agent waits here; a newer `poll_seq` ends the one before it.
* Assignments are read from state at the moment of the answer, never kept: a lost answer repeats
  (invariants.md: assignments-from-state).
* `Start` is proposed once for each (task, epoch) that an agent holds and state shows as assigned. Of a prefetched task it follows
  the results of the same poll: the agent began it when one of them had freed a slot.
* `lease_ms` never reaches beyond what the leader granted, counted from when the agent sent the poll.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import UNSET, Raw

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX
from taskquorum.errors import InvalidError, NotFoundError, ProblemError, StaleAgentError
from taskquorum_server._native import TaskStatus
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents.schema import (
    Bid,
    CompleteBody,
    FailureError,
    Held,
    Load,
    PollBody,
    ProgressBody,
    TaskFinished,
    TaskProgress,
)
from taskquorum_server.features.tasks import planning
from taskquorum_server.features.tasks.planning import Result
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import (
    Failed,
    Heartbeat,
    Node,
    Outcome,
    guarded,
)
from taskquorum_server.node.units import basis_points, wall_us

if TYPE_CHECKING:
    from taskquorum_server.services import Services

HEARTBEAT_INTERVAL_S: Final = 0.2
"""A poll within this time after a forwarded heartbeat uses its lease: many short polls cost few heartbeats."""
AGENTS_CACHED_MAX: Final = 20_000

_decoder: Final = msgspec.json.Decoder(PollBody)


# ---- commands from what agents send ------------------------------------------------------------


def load_points(load: Load | None) -> tuple[int, int, int] | None:
    """A load in basis points."""
    if load is None:
        return None
    return basis_points(load.cpu), basis_points(load.memory), basis_points(load.network)


def held_json(held: Sequence[Held]) -> bytes:
    """`[[task_id, epoch]…]`"""
    return msgspec.json.encode([(item.task_id, item.epoch) for item in held])


def bounded(text: Raw, field: str) -> Raw:
    """A value that one row keeps. Raises ProblemError 413."""
    if len(text) > PAYLOAD_BYTES_MAX:
        raise ProblemError(f"at most {PAYLOAD_BYTES_MAX} bytes", status=413, code="payload_too_large", field=field)
    return text


def progress_command(agent_id: str, task_id: str, body: ProgressBody | TaskProgress, base: str) -> cmd.Progress:
    return cmd.Progress(
        task_id,
        body.epoch,
        agent_id,
        progress_bp=None if body.progress is UNSET else basis_points(body.progress),
        message=body.message,
        checkpoint=None if body.checkpoint is UNSET else bounded(body.checkpoint, f"{base}/checkpoint"),
        log=[cmd.LogLine(0 if line.t is UNSET else wall_us(line.t), line.level, line.text) for line in body.log],
    )


def complete_command(agent_id: str, task_id: str, body: CompleteBody | TaskFinished, field: str) -> cmd.Complete:
    quality_bp = None if body.quality is UNSET else basis_points(body.quality)
    return cmd.Complete(task_id, body.epoch, agent_id, bounded(body.result, field), body.cost, quality_bp, body.read_revisions)


def fail_command(agent_id: str, task_id: str, epoch: int, error: FailureError, cost: Mapping[str, int]) -> cmd.Fail:
    retry_after_ms = None if error.retry_after_ms is UNSET else error.retry_after_ms
    return cmd.Fail(task_id, epoch, agent_id, error.code, error.message, error.retryable, retry_after_ms, cost)


def bid_of(bid: Bid, index: int) -> cmd.Bid:
    """The bid as its command has it."""
    if isinstance(bid.refuse, str):
        return cmd.Bid(bid.task_id, bid.round, refusal=bid.refuse)
    if not isinstance(bid.p90_ms, int):
        raise InvalidError("a bid says how long the task would take", code="missing_field", field=f"/bids/{index}/p90_ms")
    return cmd.Bid(bid.task_id, bid.round, bid.cost, bid.start_ms, bid.p90_ms, bid.valid_ms)


def result_command(agent_id: str, item: TaskFinished, base: str) -> cmd.Command:
    if item.status == "completed":
        if item.error is not UNSET:
            raise InvalidError("a completed task has no error", field=f"{base}/error")
        return complete_command(agent_id, item.task_id, item, f"{base}/result")
    if not isinstance(item.error, FailureError):
        raise InvalidError("the field 'error' is missing", code="missing_field", field=f"{base}/error")
    return fail_command(agent_id, item.task_id, item.epoch, item.error, item.cost)


def reschedule_foreign_tasks(node: Node, agent_id: str, task_ids: Sequence[str], failed: Failed = lambda _: None) -> None:
    """Requeues tasks of other tenants that were assigned to the agent, and excludes it for them."""
    node.propose([cmd.Reschedule(task_id, [agent_id]) for task_id in task_ids], _ignore, failed)


# ---- polls -------------------------------------------------------------------------------------


class _Agent:
    """State of an agent that polls this node."""

    __slots__ = ("agent_epoch", "heartbeat_at", "last_calls", "lease_ms", "poll", "returned", "started", "tenant")

    def __init__(self, agent_epoch: int, tenant: str) -> None:
        self.agent_epoch = agent_epoch
        self.tenant = tenant
        """The only one that it works for, "" for all."""
        self.returned: set[str] = set()
        """Tasks of other tenants that were assigned to it and are being requeued."""
        self.heartbeat_at = 0.0
        self.lease_ms = 0
        self.poll: _Poll | None = None
        self.started: set[tuple[str, int]] = set()
        self.last_calls = b"[]"
        """Calls for bids in the last answer: they are repeated in every answer, but cause none."""


class Polls:
    """All polls of one node."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._agents: dict[str, _Agent] = {}

    def handle(self, call: Call) -> None:
        """The handler of `POST /agents/{id}/poll`."""
        agent_id, body = call.name("id"), call.decode(_decoder)
        if self._services.node.is_leaderless:
            raise problems.no_leader()
        tenancy.check_held(call, [*body.held, *body.ahead], lambda: self._check_registration(call, agent_id, body))

    def _check_registration(self, call: Call, agent_id: str, body: PollBody) -> None:
        native = self._services.state
        _, epoch, _ = native.agent_epoch(agent_id)
        if epoch == body.agent_epoch:
            self._accept(call, agent_id, body)
            return

        def check_again() -> None:
            _, epoch, _ = native.agent_epoch(agent_id)
            if epoch == 0:
                raise NotFoundError("there is no such agent: register", code="unknown_agent", field="id")
            if epoch != body.agent_epoch:
                raise StaleAgentError("the agent has registered again", field="/agent_epoch", holder={"agent_epoch": epoch})
            self._accept(call, agent_id, body)

        # This node may only be a little behind the registration.
        self._services.node.await_read_index(check_again, call.fail)

    def _accept(self, call: Call, agent_id: str, body: PollBody) -> None:
        agent = self._agents.get(agent_id)
        if agent is None or agent.agent_epoch != body.agent_epoch:
            superseded_poll = agent.poll if agent is not None else None
            self._evict_idle()
            agent = self._agents[agent_id] = _Agent(body.agent_epoch, self._tenant_of(agent_id))
            if superseded_poll is not None:
                superseded_poll.supersede()
        poll = _Poll(self._services, call, agent_id, agent, body)
        previous = agent.poll
        if previous is not None and previous.body.poll_seq > body.poll_seq:
            poll.superseded = True  # A newer poll arrived first: this one only delivers its reports.
        else:
            agent.poll = poll
            if previous is not None:
                previous.supersede()
        # What it carries may be refused: then it waits no more.
        guarded(poll.begin, poll.end_with)

    def _tenant_of(self, agent_id: str) -> str:
        """The only tenant that the agent works for. Without access control only the scheduler uses it."""
        return "" if self._services.authenticator is None else self._services.tenancy.tenant_of_agent(agent_id) or ""

    def _evict_idle(self) -> None:
        if len(self._agents) >= AGENTS_CACHED_MAX:
            now = self._services.loop.time()
            idle = [name for name, agent in self._agents.items() if agent.poll is None and now - agent.heartbeat_at > 60]
            for name in idle:
                del self._agents[name]

    def end_all(self) -> None:
        """Ends every waiting poll with a 503: the agents retry at another node."""
        for agent in self._agents.values():
            if agent.poll is not None:
                agent.poll.end_with(problems.no_leader())

    def end_empty(self) -> None:
        """Answers every waiting poll empty, for a node that stops."""
        for agent in list(self._agents.values()):
            if agent.poll is not None:
                agent.poll.supersede()


class _Poll:
    """One poll from its arrival to its answer."""

    def __init__(self, services: Services, call: Call, agent_id: str, agent: _Agent, body: PollBody) -> None:
        self.body = body
        self.superseded = False
        self._services = services
        self._call = call
        self._agent_id = agent_id
        self._agent = agent
        self._arrived = services.loop.time()
        self._lease_ms = 0
        self._renewing = False
        self._applying = False
        self._results: list[Result] = []
        finished = {(item.task_id, item.epoch) for item in body.results}
        self._held = [item for item in body.held if (item.task_id, item.epoch) not in finished]
        self._held_json = held_json([*self._held, *body.ahead])
        self._unwatch: Any = None
        self._cancel_deadline: Any = None
        self._done = False

    def begin(self) -> None:
        commands, first_result = self._commands()
        self._renew_lease()
        if commands:
            self._applying = bool(self.body.results)
            started = self._agent.started

            def on_applied(outcomes: list[Outcome]) -> None:
                results = outcomes[first_result : first_result + len(self.body.results)]
                planning.complete_plans(self._call, results, completion, on_complete, self._fail)

            def completion(index: int) -> planning.Completion:
                item, where = self.body.results[index], f"/results/{index}/result"
                return complete_command(self._agent_id, item.task_id, item, where), where

            def on_complete(results: list[Result]) -> None:
                self._applying = False
                self._results = results
                self._proceed()

            def on_failed(problem: ProblemError) -> None:
                started.clear()
                if self.body.results:
                    self._fail(problem)

            then = on_applied if self.body.results else _ignore
            self._call.propose_all(commands, then, on_failed)
        self._call.request.on_gone = self._finish
        self._proceed()

    def _commands(self) -> tuple[list[cmd.Command], int]:
        """What the poll proposes, and where its results begin."""
        native, started = self._services.state, self._agent.started
        held = {(item.task_id, item.epoch) for item in self._held}
        started &= held
        commands: list[cmd.Command] = []
        prefetched: list[cmd.Command] = []
        for task_id, epoch in held - started:
            _, status, now = native.task_status(uuid_bytes(task_id))
            start = cmd.Start(task_id, epoch, self._agent_id)
            if status == TaskStatus.READY and now + 1 == epoch:
                # If the result that frees the slot arrives later, the next poll repeats the start.
                prefetched.append(start)
                continue
            started.add((task_id, epoch))
            if status == TaskStatus.ASSIGNED and now == epoch:
                commands.append(start)
        for index, item in enumerate(self.body.progress):
            commands.append(progress_command(self._agent_id, item.task_id, item, f"/progress/{index}"))
        if self.body.bids:
            bids = [bid_of(bid, index) for index, bid in enumerate(self.body.bids)]
            commands.append(cmd.PlaceBids(self._agent_id, self.body.agent_epoch, bids))
        first_result = len(commands)
        for index, result in enumerate(self.body.results):
            commands.append(result_command(self._agent_id, result, f"/results/{index}"))
        return commands + prefetched, first_result

    def _renew_lease(self) -> None:
        agent = self._agent
        elapsed_s = self._arrived - agent.heartbeat_at
        if elapsed_s < HEARTBEAT_INTERVAL_S and agent.lease_ms:
            self._lease_ms = max(0, agent.lease_ms - int(elapsed_s * 1000) - 1)
            return
        self._lease_ms = self._services.heartbeats.lease_left_ms(self._agent_id, agent.agent_epoch)
        if self._lease_ms:
            return
        self._renewing = True

        def on_heartbeat(heartbeat: Heartbeat) -> None:
            self._renewing = False
            if heartbeat.unknown:
                raise NotFoundError("there is no such agent: register", code="unknown_agent", field="id")
            if heartbeat.stale:
                raise StaleAgentError("the agent has registered again", field="/agent_epoch")
            self._lease_ms = heartbeat.lease_ms
            if heartbeat.lease_ms:
                agent.heartbeat_at, agent.lease_ms = self._arrived, heartbeat.lease_ms
            self._proceed()

        self._services.node.send_heartbeat(
            self._agent_id, self.body.agent_epoch, load_points(self.body.load), on_heartbeat, self._fail
        )

    def _proceed(self) -> None:
        """Answers if there is a reason to, else waits for one."""
        if self._done or self._renewing or self._applying:
            return
        if self.superseded:
            self._answer(b"[]", b"[]")
            return
        node = self._services.node
        if self._unwatch is None and self.body.wait_ms and not self.body.results:
            self._unwatch = node.watch_agent(self._agent_id, self._on_change)
        _, assignments, commands = node.native.assignments(self._agent_id, self._held_json, self.body.max)
        calls = node.native.calls(self._agent_id)
        if self._agent.tenant:
            assignments, calls = self._split_by_tenant(assignments, calls)
        has_news = len(assignments) > 2 or len(commands) > 2 or calls not in (b"[]", self._agent.last_calls)
        if self.body.results or not self.body.wait_ms or has_news:
            self._agent.last_calls = calls
            self._answer(assignments, commands, calls)
        elif self._cancel_deadline is None:
            left = self.body.wait_ms / 1000 - (self._services.loop.time() - self._arrived)
            wait = self._services.heartbeats.align(max(0.0, left))
            self._cancel_deadline = self._call.call_later(wait, lambda: self._answer(b"[]", b"[]"))

    def _split_by_tenant(self, assignments: bytes, calls: bytes) -> tuple[bytes, bytes]:
        """Assignments and calls of the agent's tenant. Those of other tenants are returned to the queue; they occur only until
        the scheduler has seen the agent's tenant label."""
        agent, own = self._agent, self._services.tenancy.split_by_tenant
        assignments, others = own(agent.tenant, assignments)
        agent.returned.intersection_update(others)
        foreign = [task_id for task_id in others if task_id not in agent.returned]
        if foreign:
            agent.returned.update(foreign)
            reschedule_foreign_tasks(
                self._services.node, self._agent_id, foreign, lambda _: agent.returned.difference_update(foreign)
            )
        return assignments, own(agent.tenant, calls)[0]

    def _on_change(self, *_: object) -> None:
        guarded(self._proceed, self._fail)

    def supersede(self) -> None:
        """A newer poll has come: answers empty, but not before its results are applied."""
        self.superseded = True
        guarded(self._proceed, self._fail)

    def end_with(self, problem: ProblemError) -> None:
        if not self._applying:
            self._fail(problem)

    def _answer(self, assignments: bytes, commands: bytes, calls: bytes = b"[]") -> None:
        if self._done:
            return
        tracing = self._services.tracing
        if tracing is not None and len(assignments) > 2:
            assignments = tracing.trace_assignments(assignments, self._services.state)
        self._finish()
        results = [_result_answer(item, result) for item, result in zip(self.body.results, self._results, strict=True)]
        shown: dict[str, Any] = {
            "assignments": Raw(assignments),
            "commands": Raw(commands),
            "results": results,
            "lease_ms": self._lease_ms,
        }
        if len(calls) > 2:
            shown["calls"] = Raw(calls)
        revisions = [result.revision for result in self._results if isinstance(result, Outcome)]
        self._call.object(shown, max(revisions, default=0) or None)

    def _fail(self, problem: ProblemError) -> None:
        if not self._done:
            self._finish()
            self._call.fail(problem)

    def _finish(self) -> None:
        """Nothing more will be done for this poll (its proposals stand)."""
        self._done = True
        self._call.request.on_gone = None
        if self._unwatch is not None:
            self._unwatch()
        if self._cancel_deadline is not None:
            self._cancel_deadline()
        if self._agent.poll is self:
            self._agent.poll = None


def _result_answer(item: TaskFinished, result: Result) -> dict[str, Any]:
    shown = {"task_id": item.task_id, "epoch": item.epoch}
    if isinstance(result, Outcome) and not result.refusal:
        return {**shown, "accepted": True, **({"conflict": result.conflict} if result.conflict else {})}
    problem = problems.from_outcome(result) if isinstance(result, Outcome) else result
    return {**shown, "accepted": False, "problem": problems.document(problem)}


def _ignore(_: list[Outcome]) -> None:
    """Starts and progress: a refusal shows in the answer's commands."""
