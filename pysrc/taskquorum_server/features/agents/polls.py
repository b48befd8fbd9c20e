"""Handles polls. A poll combines a heartbeat, a report and one read of the agent's stream in a single request.

Polls are used by agents without an SDK, and by agents behind a proxy that buffers streams. A poll with results gets its response
as soon as they are applied. A poll without results waits up to `wait_ms` for an assignment, a command or a new call for bids.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec import Raw

from taskquorum.errors import ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents import delivery
from taskquorum_server.features.agents.commands import load_points
from taskquorum_server.features.agents.heartbeats import Heartbeats
from taskquorum_server.features.agents.registration import check_held, check_registered
from taskquorum_server.features.agents.report import Commands, ItemAnswer, item_answers, newest_revision
from taskquorum_server.features.agents.report_body import Report
from taskquorum_server.features.agents.schema import Held, PollBody
from taskquorum_server.features.tasks.planning import Result
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.http.tracing import Tracing
from taskquorum_server.node.node import guarded

AGENTS_CACHED_MAX: Final = 20_000
IDLE_S: Final = 60.0
"""When the cache is full, agents that have not polled for this long are removed from it."""

_NOTHING: Final = delivery.Polled(0, b"[]", b"[]", b"[]", None)
_decoder: Final = msgspec.json.Decoder(PollBody)


class _Agent:
    """The state of an agent that polls this node."""

    __slots__ = ("agent_epoch", "last_calls", "poll", "polled_at", "requeued")

    def __init__(self, agent_epoch: int) -> None:
        self.agent_epoch = agent_epoch
        self.polled_at = 0.0
        self.poll: _Poll | None = None
        self.requeued: set[bytes] = set()
        """Tasks of other tenants that were assigned to the agent and are being requeued."""
        self.last_calls = b"[]"
        """The invitations to bid on tasks that the last response contained. Every response repeats the open invitations, but only
        a change to them ends a long poll early.
        """


class Polls:
    """Tracks the polls that are open on one node."""

    def __init__(self, heartbeats: Heartbeats, planning: NodeContext, tracing: Tracing) -> None:
        self._heartbeats = heartbeats
        self._planning = planning
        self._tracing = tracing
        self._agents: dict[str, _Agent] = {}

    def handle(self, call: Call) -> None:
        """The handler of `POST /agents/{id}/poll`."""
        agent_id = call.name("id")
        body = call.decode(_decoder)
        if call.node.is_leaderless:
            raise problems.no_leader()
        prepare = partial(self._prepare, call, agent_id, body)
        check_held(call, [*body.held, *body.ahead], lambda: check_registered(call, agent_id, body.agent_epoch, prepare))

    def _prepare(self, call: Call, agent_id: str, body: PollBody) -> None:
        """Converts a poll to commands and authorizes them.

        A poll does not say which attempts have started, so every attempt that the agent lists as held is treated as started.
        """
        heartbeats = self._heartbeats
        finished = {(item.task_id, item.epoch) for item in body.results}
        held = [item for item in body.held if (item.task_id, item.epoch) not in finished]
        begun = heartbeats.find_unstarted(agent_id, body.agent_epoch, held, prefetched=True)
        commands = Commands(call.state, agent_id, Report(body.agent_epoch, begun, body.results, body.progress, body.bids))
        if (malformed := commands.first_problem()) is not None:
            heartbeats.forget_starts(agent_id)
            raise malformed

        def begin(refusals: Sequence[ProblemError | None]) -> None:
            agent = self._agent(agent_id, body.agent_epoch, call.loop.time())
            poll = _Poll(call, heartbeats, self._tracing, agent_id, agent, body, [*held, *body.ahead])
            previous = agent.poll
            if previous is not None and previous.body.poll_seq > body.poll_seq:
                poll.is_superseded = True  # A newer poll arrived first. Apply this one's results, but return no work.
            else:
                agent.poll = poll
                if previous is not None:
                    previous.supersede()
            poll.begin(self._planning, commands, next(filter(None, refusals), None))

        tenancy.authorize_commands(call, commands.proposed, begin)

    def _agent(self, agent_id: str, agent_epoch: int, now: float) -> _Agent:
        agent = self._agents.get(agent_id)
        if agent is None or agent.agent_epoch != agent_epoch:
            if agent is not None and agent.poll is not None:
                agent.poll.supersede()
            if len(self._agents) >= AGENTS_CACHED_MAX:
                self._agents = {
                    name: other for name, other in self._agents.items() if other.poll or now - other.polled_at <= IDLE_S
                }
            agent = self._agents[agent_id] = _Agent(agent_epoch)
        agent.polled_at = now
        return agent

    def end_all(self) -> None:
        """Ends every waiting poll with a 503, so that the agents retry at another node."""
        for agent in self._agents.values():
            if agent.poll is not None:
                agent.poll.end_with(problems.no_leader())

    def end_empty(self) -> None:
        """Gives every waiting poll an empty response. Called when the node stops."""
        for agent in list(self._agents.values()):
            if agent.poll is not None:
                agent.poll.supersede()


class _Poll:
    """One accepted poll, from its arrival until its response is sent."""

    def __init__(
        self,
        call: Call,
        heartbeats: Heartbeats,
        tracing: Tracing,
        agent_id: str,
        agent: _Agent,
        body: PollBody,
        held: Sequence[Held],
    ) -> None:
        self.body = body
        self.is_superseded = False
        self._heartbeats = heartbeats
        self._tracing = tracing
        self._call = call
        self._agent_id = agent_id
        self._agent = agent
        self._held = held
        self._arrived = call.loop.time()
        self._may_wait = body.wait_ms > 0 and not body.results
        self._lease_ms: int | None = None
        self._results: list[ItemAnswer] | None = None if body.results else []
        """The outcome of each result. None until the results are applied."""
        self._revision: int | None = None
        self._is_caught_up = self._is_reading = self._has_changed = self._is_done = False
        self._unwatch: Callable[[], None] | None = None
        self._cancel_deadline: Callable[[], None] | None = None

    def begin(self, planning: NodeContext, commands: Commands, refusal: ProblemError | None) -> None:
        """Sends the heartbeat and the report concurrently. `refusal` is the authorization error if the caller may not report."""

        def on_applied(results: Sequence[Result]) -> None:
            if self.body.results:
                self._results = item_answers(self.body.results, commands.results, results)
                self._revision = newest_revision(results)
                self._proceed()

        def send() -> None:
            load = load_points(self.body.load)
            self._heartbeats.renew_for_poll(self._agent_id, self.body.agent_epoch, load, self._on_lease, self._fail)
            if refusal is None:
                commands.apply(self._call, planning, [None] * len(commands.proposed), on_applied, self._on_report_failed)
            else:
                self._on_report_failed(refusal)
            self._call.node.await_read_index(self._on_caught_up, self._fail)

        self._call.request.on_gone = self._finish
        guarded(send, self._fail)

    def _on_report_failed(self, problem: ProblemError) -> None:
        self._heartbeats.forget_starts(self._agent_id)
        if self.body.results:
            self._fail(problem)

    def _on_lease(self, lease_ms: int) -> None:
        self._lease_ms = lease_ms
        self._proceed()

    def _on_caught_up(self) -> None:
        self._is_caught_up = True
        self._proceed()

    def _proceed(self, *_: object) -> None:
        """Checks for assignments and commands once the lease is renewed, the results are applied and this node has caught up.

        It is called again whenever the agent's state changes.
        """
        if self._is_done or self._lease_ms is None or self._results is None or not self._is_caught_up:
            return
        if self.is_superseded:
            self._answer(_NOTHING)
            return
        self._has_changed = True
        if not self._is_reading:
            guarded(self._read_stream, self._fail)

    def _read_stream(self) -> None:
        body = self.body
        if self._may_wait and self._unwatch is None:
            self._unwatch = self._call.node.watch_agent(self._agent_id, self._proceed)
        self._is_reading = True
        self._has_changed = False
        delivery.read_once(
            self._call,
            self._agent_id,
            body.agent_epoch,
            self._held,
            self._on_read,
            self._fail,
            assignments_max=body.max,
            calls=True,
        )

    def _on_read(self, polled: delivery.Polled) -> None:
        self._is_reading = False
        foreign, cancelled = polled.withheld or ((), ())
        self._requeue(foreign)
        if cancelled:
            delivery.end_cancelled(self._call.node, self._agent_id, cancelled)
        if self._is_done:
            return
        has_new_calls = polled.calls not in (b"[]", self._agent.last_calls)
        if polled.assignments != b"[]" or polled.commands != b"[]" or has_new_calls or not self._may_wait:
            self._agent.last_calls = polled.calls
            self._answer(polled)
            return
        if self._cancel_deadline is None:
            left_s = max(0.0, self.body.wait_ms / 1000 - (self._call.loop.time() - self._arrived))
            self._cancel_deadline = self._call.call_later(self._heartbeats.align(left_s), partial(self._answer, _NOTHING))
        if self._has_changed:
            self._proceed()

    def _requeue(self, foreign: Sequence[bytes]) -> None:
        """Requeues tasks of other tenants that were assigned to this agent.

        Every read returns such a task until its requeue command is applied, so this skips tasks that are already being requeued.
        """
        requeued = self._agent.requeued
        requeued.intersection_update(foreign)
        if new := [task_id for task_id in foreign if task_id not in requeued]:
            requeued.update(new)
            delivery.requeue_foreign(self._call.node, self._agent_id, new, lambda _: requeued.difference_update(new))

    def supersede(self) -> None:
        """Gives the poll an empty response, but not before its results are applied."""
        self.is_superseded = True
        self._proceed()

    def end_with(self, problem: ProblemError) -> None:
        """Fails the poll with `problem`. Does nothing while the task results that it carried are still being applied."""
        if self._results is not None:
            self._fail(problem)

    def _answer(self, polled: delivery.Polled) -> None:
        if self._is_done:
            return
        assignments = polled.assignments
        if self._tracing.is_on and assignments != b"[]":
            assignments = self._tracing.trace_assignments(assignments, self._call.state)
        self._finish()
        shown = {
            "assignments": Raw(assignments),
            "commands": Raw(polled.commands),
            "results": self._results,
            "lease_ms": self._lease_ms,
        }
        if polled.calls != b"[]":
            shown["calls"] = Raw(polled.calls)
        self._call.object(shown, self._revision)

    def _fail(self, problem: ProblemError) -> None:
        if not self._is_done:
            self._finish()
            self._call.fail(problem)

    def _finish(self) -> None:
        """Stops waiting. Commands that were proposed still take effect."""
        self._is_done = True
        self._call.request.on_gone = None
        if self._unwatch is not None:
            self._unwatch()
        if self._cancel_deadline is not None:
            self._cancel_deadline()
        if self._agent.poll is self:
            self._agent.poll = None
