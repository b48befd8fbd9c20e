"""The native node on the event loop: batches calls into Rust, and dispatches its notices to callbacks.

What always holds:

* All calls of one loop iteration cross together: one `propose`, one `read_index`, one `beat`.
* Each accepted call gets one callback: with its outcomes, or with a problem.
* Watches of tasks, agents and events are counted here; Rust is called for the first and the last one only.
* All methods belong to the loop's thread; callbacks run on it and may call any method.

A `ProblemError` that a callback raises is passed to its own `failed`; any other exception is logged and becomes a 500: a bug in
one request must not affect others.
"""

from __future__ import annotations

import contextlib
import logging
from asyncio import AbstractEventLoop
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.errors import BusyError, OutcomeUnknownError, ProblemError, UnavailableError
from taskquorum_server._native import Busy, Notice, ProposalEnd
from taskquorum_server.node.commands import Command, encode
from taskquorum_server.node.leader_liveness import Elections, LeaderLiveness
from taskquorum_server.node.protocol import Native

LOG = logging.getLogger("taskquorum.node")

PROPOSE_TIMEOUT_MS: Final = 10_000
READ_TIMEOUT_MS: Final = 5_000
HEARTBEAT_TIMEOUT_MS: Final = 900
"""Below the second that an agent waits for the answer to a heartbeat."""
HEARTBEAT_BATCH_S: Final = 0.1
"""Each message to the leader costs both nodes a dozen wake-ups, whatever is in it."""
GROUP_COMMANDS_MAX: Final = 1_000
GROUP_BYTES_MAX: Final = 4 << 20
DRAIN_MAX: Final = 4_096
ELECTION_TIMEOUT_S: Final = 1.0
"""Without a leader for so long, polls end with 503, and the agents retry at the next node."""


class Outcome(NamedTuple):
    """The outcome of a command (`codec::outcome::Outcome`)."""

    refusal: int
    revision: int
    status: int
    epoch: int
    agent_id: str
    agent_epoch: int
    ids: Sequence[bytes]
    names: Sequence[str]
    replayed: bool
    field: str
    detail: str
    key_revision: int
    create_revision: int
    key_version: int
    lock: bytes | None = None
    """The outcome at a lock: JSON, see `_native.pyi`."""
    conflict: str = ""
    """The id of the conflict that kept a completion from counting."""
    of_transaction: tuple[bool, int, Sequence[tuple[Any, ...]], bytes, str] | None = None
    """(succeeded, refused operation from 1 or 0, its operations' outcomes, the value read, the key's lease)"""
    step: tuple[int, str, int, int] | None = None
    """(children ended, what holds a call back or "", ms until its turn, cluster time)"""


_outcome: Final[Callable[[tuple[Any, ...]], Outcome]] = partial(tuple.__new__, Outcome)
"""From the tuple that crosses, which has all fields."""


class Heartbeat(NamedTuple):
    """The leader's answer to a heartbeat. `lease_ms` 0: the lease was not renewed."""

    lease_ms: int
    heartbeat_ms: int
    stale: bool
    unknown: bool


ANY_AGENT: Final = ""
"""For `Node.watch_agent`: called back when any agent's registration or status changes."""
Load = tuple[int, int, int] | None
"""Of an agent's cpu, memory and network, in basis points."""
Failed = Callable[[ProblemError], None]
OnOutcomes = Callable[[list[Outcome]], None]
Propose = Callable[[Sequence[Command], OnOutcomes, Failed], None]
"""`Node.propose`, or a function that authorizes the caller first."""


class _Proposal(NamedTuple):
    commands: Sequence[bytes]
    """Encoded."""
    then: OnOutcomes
    failed: Failed


class Node:
    """Callbacks over a `Native`; `on_notify` is to be called whenever its eventfd is readable.

    `clock` returns monotonic seconds, used for leader timeouts; the default is the loop's.
    """

    def __init__(self, native: Native, loop: AbstractEventLoop, clock: Callable[[], float] | None = None) -> None:
        self.native = native
        self.node_id = native.node_id
        self.leader: str | None = None
        self.term = 0
        self.is_leader = False
        self.stopped: str | None = None
        self.on_stopped: Callable[[str], None] = lambda detail: None
        self.on_leader_lost: Callable[[], None] = lambda: None
        self.on_leader_known: Callable[[], None] = lambda: None
        """A leader is known, after none was."""
        self.on_elected: Callable[[], None] = lambda: None
        self.on_schedules_changed: Callable[[], None] = lambda: None
        """A schedule changed or fired."""
        self.on_blob: Callable[[str, str, int], None] = lambda tenant, sha256, create_revision: None
        self.on_blobs: Callable[[bool], None] = lambda verify: None
        self._loop = loop
        self._now = clock or loop.time
        self._leaderless_since: float | None = self._now()
        self._proposals: list[_Proposal] = []
        self._reads: list[tuple[Callable[[], None], Failed]] = []
        self._heartbeats: list[tuple[tuple[str, int, Load], Callable[[Heartbeat], None], Failed]] = []
        self._flushing = False
        self._liveness = LeaderLiveness(self._now, ELECTION_TIMEOUT_S)
        self.elections = Elections(self._now, ELECTION_TIMEOUT_S)
        self._probing = False
        self._in_flight: dict[int, tuple[list[_Proposal], int]] = {}
        self._reads_in_flight: dict[int, list[tuple[Callable[[], None], Failed]]] = {}
        self._heartbeats_in_flight: dict[int, tuple[Callable[[Heartbeat], None], Failed]] = {}
        self._operations: dict[int, tuple[Callable[[bool, str], None], Failed]] = {}
        self._tasks: dict[bytes, list[Callable[[int], None]]] = {}
        self._agents: dict[str, list[Callable[[bool, bytes | None], None]]] = {}
        self._locks: dict[int, list[Callable[[int], None]]] = {}
        self._events: list[Callable[[int], None]] = []

    # ---- out: collected in one loop iteration, sent at its end ----------------------------

    def propose(self, commands: Sequence[Command], then: OnOutcomes, failed: Failed) -> None:
        """Proposes commands; `then` gets one outcome a command. Fails at once while the node is cut off."""
        if self.is_cut_off:
            failed(_no_leader())
            return
        self._proposals.append(_Proposal(list(map(encode, commands)), then, failed))
        self._flush_soon()

    def await_read_index(self, then: Callable[[], None], failed: Failed) -> None:
        """Calls `then` once local state is as new as every write acknowledged before this call. Fails at once while the
        node is cut off."""
        if self.is_cut_off:
            failed(_no_leader())
            return
        self._reads.append((then, failed))
        self._flush_soon()

    def send_heartbeat(
        self,
        agent_id: str,
        agent_epoch: int,
        load: Load,
        then: Callable[[Heartbeat], None],
        failed: Failed,
        *,
        batched: bool = False,
    ) -> None:
        """Relays an agent's heartbeat to the leader; a `batched` one waits up to `HEARTBEAT_BATCH_S` for others."""
        self._heartbeats.append(((agent_id, agent_epoch, load), then, failed))
        if not batched:
            self._flush_soon()
        elif len(self._heartbeats) == 1:
            self._loop.call_later(HEARTBEAT_BATCH_S, self._flush_soon)

    def report_connected(self, agents: list[tuple[str, int, Load]]) -> None:
        """Reports to the leader that these agents are connected to this node. Not retried: the next report follows soon."""
        if agents:
            with contextlib.suppress(Busy):
                self.native.report_connected(agents)

    def transfer_leader(self, to: str | None, then: Callable[[bool, str], None], failed: Failed) -> None:
        """Requests a leadership transfer; `then` gets whether it succeeded, and why not."""
        self._start_operation(lambda: self.native.transfer_leader(to, PROPOSE_TIMEOUT_MS), then, failed)

    def await_member(self, node_id: str, timeout_ms: int, then: Callable[[bool, str], None], failed: Failed) -> None:
        """Waits until the requested change of a member is complete; `then` gets whether it is, and the progress."""
        self._start_operation(lambda: self.native.await_member(node_id, timeout_ms), then, failed)

    def snapshot(self, then: Callable[[bool, str], None], failed: Failed) -> None:
        """Takes a snapshot of this node's state."""
        self._start_operation(lambda: self.native.snapshot(), then, failed)

    def verify(self, timeout_ms: int, then: Callable[[bool, str], None], failed: Failed) -> None:
        """Has every node recompute its state hash over all rows; `status` shows what came out."""
        self._start_operation(lambda: self.native.verify(timeout_ms), then, failed)

    def _start_operation(self, start: Callable[[], int], then: Callable[[bool, str], None], failed: Failed) -> None:
        try:
            self._operations[start()] = (then, failed)
        except Busy:
            failed(_busy())

    def _flush_soon(self) -> None:
        if not self._flushing:
            self._flushing = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        if self._proposals:
            self._flush_proposals()
        if self._reads:
            waiting, self._reads = self._reads, []
            try:
                self._reads_in_flight[self.native.read_index(READ_TIMEOUT_MS)] = waiting
                self._liveness.on_request()
            except Busy:
                for _, failed in waiting:
                    failed(_busy())
        if self._heartbeats:
            beats, self._heartbeats = self._heartbeats, []
            try:
                first = self.native.beat([beat for beat, _, _ in beats], HEARTBEAT_TIMEOUT_MS)
            except Busy:
                for _, _, failed in beats:
                    failed(_busy())
            else:
                for offset, (_, then, failed) in enumerate(beats):
                    self._heartbeats_in_flight[first + offset] = (then, failed)

    def _flush_proposals(self) -> None:
        proposals, self._proposals = self._proposals, []
        group: list[_Proposal] = []
        count = size = 0
        for proposal in proposals:
            added = sum(map(len, proposal.commands))
            if group and (count + len(proposal.commands) > GROUP_COMMANDS_MAX or size + added > GROUP_BYTES_MAX):
                self._propose_group(group, count)
                group, count, size = [], 0, 0
            group.append(proposal)
            count += len(proposal.commands)
            size += added
        self._propose_group(group, count)

    def _propose_group(self, group: list[_Proposal], count: int) -> None:
        text = b"[" + b",".join([command for proposal in group for command in proposal.commands]) + b"]"
        try:
            token = self.native.propose(text, PROPOSE_TIMEOUT_MS)
        except Busy:
            for proposal in group:
                proposal.failed(_busy())
        except ValueError:
            if len(group) > 1:  # One command is invalid: the others must not fail with it.
                for proposal in group:
                    self._propose_group([proposal], len(proposal.commands))
                return
            LOG.exception("internal error: the native node rejected an encoded command")
            group[0].failed(ProblemError("the command could not be encoded"))
        else:
            self._in_flight[token] = (group, count)
            self._liveness.on_request()

    # ---- in: what the eventfd announces ---------------------------------------------------

    def on_notify(self) -> None:
        """Dispatches the notices of the native node."""
        while True:
            notices = self.native.drain(DRAIN_MAX)
            for notice in notices:
                try:
                    self._HANDLERS[notice[0]](self, *notice[1:])
                except Exception:
                    LOG.exception("internal error: the handler of notice %r failed, notice dropped", notice[0])
            if len(notices) < DRAIN_MAX:
                return

    def _on_proposed(self, token: int, end: int, revision: int, outcomes: list[tuple[Any, ...]]) -> None:
        group, count = self._in_flight.pop(token)
        self._liveness.on_answer(end == ProposalEnd.APPLIED)
        if end == ProposalEnd.APPLIED and len(outcomes) != count:
            LOG.error("internal error: %d outcomes for %d commands, answering outcome_unknown", len(outcomes), count)
            end = ProposalEnd.OUTCOME_UNKNOWN
        if end:
            problem = refusal(self.native) if end == ProposalEnd.REFUSED else _failure(end)
            for proposal in group:
                proposal.failed(problem)
            return
        first = 0
        for proposal in group:
            own_outcomes = list(map(_outcome, outcomes[first : first + len(proposal.commands)]))
            first += len(proposal.commands)
            guarded(proposal.then, proposal.failed, own_outcomes)

    def _on_readable(self, token: int, ok: bool) -> None:
        self._liveness.on_answer(ok)
        for then, failed in self._reads_in_flight.pop(token):
            if ok:
                guarded(then, failed)
            else:
                failed(UnavailableError("no leader confirmed the read in time", code="no_leader"))

    def _on_heartbeat(self, token: int, lease_ms: int, heartbeat_ms: int, stale: bool, unknown: bool) -> None:
        then, failed = self._heartbeats_in_flight.pop(token)
        guarded(then, failed, Heartbeat(lease_ms, heartbeat_ms, stale, unknown))

    def _on_task(self, task_id: bytes, status: int) -> None:
        for callback in list(self._tasks.get(task_id, ())):
            guarded(callback, _log_failure, status)

    def _on_agent(self, agent_id: str, agent: bool, tasks: bytes | None) -> None:
        for callback in list(self._agents.get(agent_id, ())):
            guarded(callback, _log_failure, agent, tasks)

    def _on_lock(self, asked: int, token: int) -> None:
        for callback in list(self._locks.get(asked, ())):
            guarded(callback, _log_failure, token)

    def _on_events(self, revision: int) -> None:
        for callback in list(self._events):
            guarded(callback, _log_failure, revision)

    def _on_done(self, token: int, ok: bool, detail: str) -> None:
        then, failed = self._operations.pop(token)
        guarded(then, failed, ok, detail)

    def _on_leader(self, node_id: str | None, term: int, is_self: bool) -> None:
        if (node_id, term) != (self.leader, self.term):
            LOG.info("term %d: %s", term, "no leader" if node_id is None else f"{node_id} leads")
        self.leader, self.term, self.is_leader = node_id, term, is_self
        self.elections.record_leader(node_id is not None)
        if is_self:
            self.on_elected()
        if node_id is not None:
            self._liveness.reset()
            was_leaderless, self._leaderless_since = self._leaderless_since is not None, None
            if was_leaderless:
                self.on_leader_known()
        elif self._leaderless_since is None:
            self._leaderless_since = self._now()
            self._loop.call_later(ELECTION_TIMEOUT_S, self._check_leaderless, self._leaderless_since)

    def _check_leaderless(self, since: float) -> None:
        if self._leaderless_since == since:
            self.on_leader_lost()

    def _on_stop(self, detail: str) -> None:
        self.stopped = detail
        self.on_stopped(detail)

    def _on_schedules(self) -> None:
        self.on_schedules_changed()

    _HANDLERS: Final[dict[int, Callable[..., None]]] = {
        Notice.PROPOSED: _on_proposed,
        Notice.READABLE: _on_readable,
        Notice.BEATEN: _on_heartbeat,
        Notice.TASK: _on_task,
        Notice.AGENT: _on_agent,
        Notice.EVENTS: _on_events,
        Notice.DONE: _on_done,
        Notice.LEADER: _on_leader,
        Notice.STOPPED: _on_stop,
        Notice.SCHEDULES: _on_schedules,
        Notice.LOCK: _on_lock,
        Notice.BLOB: lambda self, *blob: self.on_blob(*blob),
        Notice.BLOBS: lambda self, verify: self.on_blobs(verify),
    }

    @property
    def is_leaderless(self) -> bool:
        """No leader has been known for one election timeout."""
        since = self._leaderless_since
        return since is not None and self._now() - since >= ELECTION_TIMEOUT_S

    @property
    def is_cut_off(self) -> bool:
        """No leader can be reached, as far as this node knows: requests that need one are refused at once."""
        if self._liveness.is_silent:
            self._probe()
            return True
        return self.is_leaderless

    def _probe(self) -> None:
        """Sends a read index of its own: the answer ends the silence."""
        if self._probing:
            return

        def ended(_: ProblemError | None = None) -> None:
            self._probing = False

        try:
            self._reads_in_flight[self.native.read_index(HEARTBEAT_TIMEOUT_MS)] = [(ended, ended)]
        except Busy:
            return
        self._probing = True
        self._liveness.on_request()

    # ---- interest --------------------------------------------------------------------------

    def watch_task(self, task_id: bytes, callback: Callable[[int], None]) -> Callable[[], None]:
        """Calls back with the status (as a number) at every change, until the returned function is called."""
        return _subscribe(self._tasks, task_id, callback, self.native.watch_task)

    def watch_agent(self, agent_id: str, callback: Callable[[bool, bytes | None], None]) -> Callable[[], None]:
        """Calls back when the agent has something to fetch, until the returned function is called: with whether that is about the
        agent itself, and with the tasks' ids, None for all that it holds."""
        return _subscribe(self._agents, agent_id, callback, self.native.watch_agent)

    def is_agent_connected(self, agent_id: str) -> bool:
        """Whether the agent is connected: it waits here for something to fetch."""
        return agent_id in self._agents

    def watch_lock(self, asked: int, callback: Callable[[int], None]) -> Callable[[], None]:
        """Calls back when a wait for a lock is over, with its token or 0, until the returned function is called."""
        return _subscribe(self._locks, asked, callback, self.native.watch_lock)

    def watch_events(self, callback: Callable[[int], None]) -> Callable[[], None]:
        """Calls back with the newest revision that has events, until the returned function is called."""
        if not self._events:
            self.native.watch_events(True)
        self._events.append(callback)

        def end() -> None:
            if callback in self._events:
                self._events.remove(callback)
                if not self._events:
                    self.native.watch_events(False)

        return end


def _subscribe(
    subscribers: dict[Any, list[Any]], key: Any, callback: Any, watch: Callable[[Any, bool], None]
) -> Callable[[], None]:
    callbacks = subscribers.get(key)
    if callbacks is None:
        callbacks = subscribers[key] = []
        watch(key, True)
    callbacks.append(callback)

    def end() -> None:
        if callback in callbacks:
            callbacks.remove(callback)
            if not callbacks and subscribers.get(key) is callbacks:
                del subscribers[key]
                watch(key, False)

    return end


def guarded(then: Callable[..., None], failed: Failed, *arguments: Any) -> None:
    """Calls `then`, and `failed` when that raises."""
    try:
        then(*arguments)
    except ProblemError as problem:
        failed(problem)
    except Exception:
        LOG.exception("internal error: a callback failed, answering 500")
        failed(ProblemError("the request failed"))


def _log_failure(problem: ProblemError) -> None:
    LOG.error("internal error: a watch callback failed: %s", problem)


def _no_leader() -> ProblemError:
    return UnavailableError("this node has known no leader for an election timeout: nothing was done", code="no_leader")


def refusal(native: Native) -> ProblemError:
    """Why this node refuses requests: it has fenced itself, or no majority agrees on the state."""
    status = msgspec.json.decode(native.status())
    if status.get("fenced"):
        return UnavailableError(f"this node has fenced itself: {status['fenced']}", code="fenced", retry_after_s=1)
    stopped = status.get("writes_stopped")
    return UnavailableError(stopped or "writes are stopped on this node", code="writes_stopped", retry_after_s=1)


def _busy() -> ProblemError:
    return BusyError("the node's queue is full: nothing was done", retry_after_s=1)


def _failure(end: int) -> ProblemError:
    if end == ProposalEnd.OUTCOME_UNKNOWN:
        return OutcomeUnknownError("timed out: the command may or may not take effect; retry with the same id or idempotency key")
    return UnavailableError("timed out without a leader: nothing was done", code="no_leader")
