"""Connects the native node to the event loop by batching calls into Rust and dispatching its notices to callbacks.

* All calls made in one loop iteration are sent together, as one `propose`, one `read_index` and one `beat`.
* Each accepted call gets exactly one callback, with either its outcomes or an error.
* Watches on tasks, agents and events are reference-counted here. Rust is only called for the first and the last watcher.
* All methods must be called on the loop's thread. Callbacks run on that thread and may call any method.

If a callback raises `ProblemError`, the error is passed to the call's `failed` callback. Any other exception is logged and
becomes a 500 response, so that a bug in one request does not affect others.
"""

from __future__ import annotations

import contextlib
import logging
from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.common.protocol import MACHINE_VERSION_FLOOR
from taskquorum.errors import BusyError, OutcomeUnknownError, ProblemError, UnavailableError
from taskquorum_server._native import Busy, Notice, ProposalEnd
from taskquorum_server._native import Node as NativeNode
from taskquorum_server._native import Outcome as Outcome
from taskquorum_server.node.commands import Command, LazyCommands, encode_all
from taskquorum_server.node.leader_liveness import Elections, LeaderLiveness
from taskquorum_server.process import turns

LOG = logging.getLogger("taskquorum.node")

PROPOSE_TIMEOUT_MS: Final = 10_000
READ_TIMEOUT_MS: Final = 5_000
HEARTBEAT_TIMEOUT_MS: Final = 900
"""Timeout for relaying a heartbeat. It is shorter than the one second that an agent waits for the response."""
HEARTBEAT_BATCH_S: Final = 0.1
"""Time for which heartbeats are batched. Every message to the leader costs both nodes about a dozen thread wake-ups."""
GROUP_COMMANDS_MAX: Final = 1_000
GROUP_BYTES_MAX: Final = 4 << 20
PARSED_ON_LOOP_BYTES_MAX: Final = 1 << 20
"""Larger command groups are parsed on a worker thread, because parsing them can take tenths of a second."""
VERSION_CHECK_S: Final = 1.0
DRAIN_MAX: Final = 4_096
ELECTION_TIMEOUT_S: Final = 1.0
"""After this long without a leader, polls fail with 503 and agents move to the next node."""
PROBE_AFTER_S: Final = 0.2
"""A leader that has responded to no waiting request for this long is asked whether it is still there."""
SEND_AWAY_INTERVAL_S: Final = PROPOSE_TIMEOUT_MS / 1000
"""A slow node sends its agents and requests away at most this often, so that a client without another address is still served."""


class StepOutcome(NamedTuple):
    """The outcome of a command on a task's journal (`codec::outcome::StepOutcome`)."""

    calls_ended: int
    held_back: str
    """Reason why the step has to wait, or "" if it may start."""
    wait_ms: int
    cluster_us: int
    last_number: int
    kept: Sequence[tuple[int, str, str, int]]
    """Effects that a retry or fork will not run again, each as (step number, name, key, occurrence)."""
    kept_count: int
    reserved: Sequence[tuple[str, int]]
    is_share: bool

    @classmethod
    def of(cls, outcome: Outcome) -> StepOutcome:
        """Extracts the step outcome from the outcome of an accepted journal command."""
        assert outcome.step is not None
        return cls._make(outcome.step)


class Heartbeat(NamedTuple):
    """The leader's response to a heartbeat. If `lease_ms` is 0, the lease was not renewed."""

    lease_ms: int
    heartbeat_ms: int
    stale: bool
    unknown: bool


ANY_AGENT: Final = ""
"""Pass this id to `Node.watch_agent` to watch the registration and status of all agents."""
Load = tuple[int, int, int] | None
"""An agent's CPU, memory and network load in basis points, or None if not reported."""
Failed = Callable[[ProblemError], None]
OnOutcomes = Callable[[list[Outcome]], None]
Propose = Callable[[Sequence[Command], OnOutcomes, Failed], None]
"""Type of `Node.propose`, and of wrappers that authorise the caller first."""


class _Proposal(msgspec.Struct):
    count: int
    pieces: Sequence[bytes]
    """The commands as JSON. Each piece has one or more of them, separated by commas."""
    then: OnOutcomes
    failed: Failed


class Node:
    """Callback-based wrapper around a native node. Call `on_notify` whenever the node's eventfd is readable.

    `clock` returns the monotonic seconds used for leader timeouts. It defaults to the loop's clock.
    """

    def __init__(self, native: NativeNode, loop: AbstractEventLoop, clock: Callable[[], float] | None = None) -> None:
        self.native = native
        self.node_id = native.node_id
        self.leader: str | None = None
        self.term = 0
        self.is_leader = False
        self.stopped: str | None = None
        self.on_stopped: Callable[[str], None] = lambda detail: None
        self.on_out_of_service: Callable[[], None] = lambda: None
        """Called when agents and waiting requests should move, because this node has lost its leader or cannot keep up."""
        self.on_leader_known: Callable[[], None] = lambda: None
        """Called when a leader becomes known after a period without one."""
        self.on_elected: Callable[[], None] = lambda: None
        self.writes_refused: Callable[[], ProblemError] | None = None
        """If set, it returns the error for every proposal, and the node is not ready."""
        self.on_schedules_changed: Callable[[], None] = lambda: None
        """Called when a schedule has changed or fired."""
        self.on_blob: Callable[[str, str, int], None] = lambda tenant, sha256, create_revision: None
        self.on_blobs: Callable[[bool], None] = lambda verify: None
        self._loop = loop
        self._now = clock or loop.time
        self._leaderless_since: float | None = self._now()
        self._is_slow = False
        self._is_stalled = False
        self._has_just_sent_away = False
        self._machine_version = 0
        self._version_read_at = float("-inf")
        self._proposals: list[_Proposal] = []
        self._groups_being_parsed = 0
        self._early_notices: dict[int, tuple[int, int, list[Outcome]]] = {}
        """Results of proposals that finished before the worker thread that submitted them had returned their token, keyed by that
        token.
        """
        self._reads: list[tuple[Callable[[], None], Failed]] = []
        self._heartbeats: list[tuple[tuple[str, int, Load], Callable[[Heartbeat], None], Failed]] = []
        self._flushing = False
        self._liveness = LeaderLiveness(self._now, ELECTION_TIMEOUT_S)
        self.elections = Elections(self._now, ELECTION_TIMEOUT_S)
        self._probing = False
        self._is_silence_check_due = False
        self._in_flight: dict[int, tuple[list[_Proposal], int]] = {}
        self._reads_in_flight: dict[int, list[tuple[Callable[[], None], Failed]]] = {}
        self._heartbeats_in_flight: dict[int, tuple[Callable[[Heartbeat], None], Failed]] = {}
        self._operations: dict[int, tuple[Callable[[bool, str], None], Failed]] = {}
        self._tasks: dict[bytes, list[Callable[[int], None]]] = {}
        self._agents: dict[str, list[Callable[[bool, bytes | None], None]]] = {}
        self._locks: dict[int, list[Callable[[int], None]]] = {}
        self._sessions: dict[tuple[str, str], list[Callable[[], None]]] = {}
        self._events: list[Callable[[int], None]] = []

    # ---- Outgoing calls, which are batched per loop iteration ----

    def propose(self, commands: Sequence[Command], then: OnOutcomes, failed: Failed) -> None:
        """Proposes commands and calls `then` with one outcome per command. Fails immediately if no leader is reachable."""
        if self.is_cut_off:
            failed(self._cut_off_problem())
            return
        if self.writes_refused is not None:
            failed(self.writes_refused())
            return
        if turns.is_active():
            then = turns.continued(partial(guarded, then, failed))
        whole = commands.encoded() if isinstance(commands, LazyCommands) else None
        encoded = [whole] if whole else list(map(encode_all, turns.paced_runs(commands)))
        turns.pause()
        self._proposals.append(_Proposal(len(commands), encoded, then, failed))
        self._flush_soon()

    def has_machine_version(self, version: int) -> bool:
        """Returns whether all nodes support this machine version."""
        return self._machine_version >= version or self.machine_version() >= version

    def machine_version(self) -> int:
        """Returns the cluster's machine version. An upgrade is detected within `VERSION_CHECK_S`."""
        # A version below the floor is not cached, because it would make an agent that has just registered leave again.
        if self._machine_version < MACHINE_VERSION_FLOOR or self._now() >= self._version_read_at + VERSION_CHECK_S:
            self._machine_version = msgspec.json.decode(self.native.status()).get("machine_version", 0)
            self._version_read_at = self._now()
        return self._machine_version

    def await_read_index(self, then: Callable[[], None], failed: Failed) -> None:
        """Calls `then` when the local state includes all writes acknowledged so far. Fails immediately if no
        leader is reachable.
        """
        if self.is_cut_off:
            failed(self._cut_off_problem())
            return
        if turns.is_active():
            then = turns.continued(partial(guarded, then, failed))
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
        """Relays an agent's heartbeat to the leader. With `batched`, it waits up to `HEARTBEAT_BATCH_S` to be
        sent with others.
        """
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
        """Requests a leadership transfer. `then` receives whether it succeeded and, if not, the reason."""
        self._start_operation(lambda: self.native.transfer_leader(to, PROPOSE_TIMEOUT_MS), then, failed)

    def await_member(self, node_id: str, timeout_ms: int, then: Callable[[bool, str], None], failed: Failed) -> None:
        """Waits for a membership change to complete. `then` receives whether it did, and a description of the progress."""
        self._start_operation(lambda: self.native.await_member(node_id, timeout_ms), then, failed)

    def snapshot(self, then: Callable[[bool, str], None], failed: Failed) -> None:
        """Takes a snapshot of this node's state."""
        self._start_operation(lambda: self.native.snapshot(), then, failed)

    def verify(self, timeout_ms: int, then: Callable[[bool, str], None], failed: Failed) -> None:
        """Makes every node recompute its state hash from all rows. `status` shows the result."""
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
                self._expect_response()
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
            added = sum(map(len, proposal.pieces))
            if group and (count + proposal.count > GROUP_COMMANDS_MAX or size + added > GROUP_BYTES_MAX):
                self._propose_group(group, count)
                group = []
                count = 0
                size = 0
            group.append(proposal)
            count += proposal.count
            size += added
        self._propose_group(group, count)

    def _propose_group(self, group: list[_Proposal], count: int) -> None:
        text = b"[%b]" % b",".join([piece for proposal in group for piece in proposal.pieces])
        propose = partial(self.native.propose, text, PROPOSE_TIMEOUT_MS)
        if len(text) <= PARSED_ON_LOOP_BYTES_MAX:
            self._await_outcomes(group, count, propose)
            return

        def on_parsed(token: Future[int]) -> None:
            self._groups_being_parsed -= 1
            self._await_outcomes(group, count, token.result)

        self._groups_being_parsed += 1
        self._loop.run_in_executor(None, propose).add_done_callback(on_parsed)

    def _await_outcomes(self, group: list[_Proposal], count: int, get_token: Callable[[], int]) -> None:
        try:
            token = get_token()
        except Busy as busy:
            for proposal in group:
                proposal.failed(BusyError(f"nothing was done, because {busy}.", retry_after_s=1))
        except ValueError:
            if len(group) > 1:  # Propose them separately, so that one invalid command does not fail the others.
                for proposal in group:
                    self._propose_group([proposal], proposal.count)
                return
            LOG.exception("internal error: the native node rejected an encoded command; please report this bug")
            group[0].failed(
                ProblemError(
                    "the command could not be encoded because of an internal error, so nothing was done. Please report this bug."
                )
            )
        else:
            self._in_flight[token] = (group, count)
            self._expect_response()
            if token in self._early_notices:
                self._on_proposed(token, *self._early_notices.pop(token))

    # ---- Incoming notices ----

    def on_notify(self) -> None:
        """Dispatches the notices of the native node."""
        while True:
            notices = self.native.drain(DRAIN_MAX)
            for notice in notices:
                try:
                    self._HANDLERS[notice[0]](self, *notice[1:])
                except Exception:
                    LOG.exception(
                        "internal error: the handler for notice %r failed and the notice was dropped; please report this bug",
                        notice[0],
                    )
            if len(notices) < DRAIN_MAX:
                return

    def _on_proposed(self, token: int, end: int, revision: int, outcomes: list[Outcome]) -> None:
        if self._groups_being_parsed and token not in self._in_flight:
            self._early_notices[token] = (end, revision, outcomes)
            return
        group, count = self._in_flight.pop(token)
        self._liveness.on_answer(end == ProposalEnd.APPLIED)
        if end == ProposalEnd.APPLIED and len(outcomes) != count:
            LOG.error(
                "internal error: got %d outcomes for %d commands, responding with outcome_unknown; please report this bug",
                len(outcomes),
                count,
            )
            end = ProposalEnd.OUTCOME_UNKNOWN
        if end:
            problem = refusal(self.native) if end == ProposalEnd.REFUSED else _failure(end)
            for proposal in group:
                proposal.failed(problem)
            return
        first = 0
        for proposal in group:
            own_outcomes = outcomes[first : first + proposal.count]
            first += proposal.count
            guarded(proposal.then, proposal.failed, own_outcomes)

    def _on_readable(self, token: int, ok: bool) -> None:
        self._liveness.on_answer(ok)
        for then, failed in self._reads_in_flight.pop(token):
            if ok:
                guarded(then, failed)
            else:
                failed(
                    UnavailableError(
                        "the read timed out because no leader confirmed it. Retry, or use another node.", code="no_leader"
                    )
                )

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

    def _on_session(self, tenant: str, name: str) -> None:
        for callback in list(self._sessions.get((tenant, name), ())):
            guarded(callback, _log_failure)

    def _on_events(self, revision: int) -> None:
        for callback in list(self._events):
            guarded(callback, _log_failure, revision)

    def _on_done(self, token: int, ok: bool, detail: str) -> None:
        then, failed = self._operations.pop(token)
        guarded(then, failed, ok, detail)

    def _on_leader(self, node_id: str | None, term: int, is_self: bool) -> None:
        if (node_id, term) != (self.leader, self.term):
            LOG.info("term %d: %s", term, "no leader" if node_id is None else f"{node_id} leads")
        self.leader = node_id
        self.term = term
        self.is_leader = is_self
        self.elections.record_leader(node_id is not None)
        if is_self:
            self.on_elected()
        if node_id is not None:
            self._liveness.reset()
            was_leaderless = self._leaderless_since is not None
            self._leaderless_since = None
            if was_leaderless:
                self.on_leader_known()
        elif self._leaderless_since is None:
            self._leaderless_since = self._now()
            self._loop.call_later(ELECTION_TIMEOUT_S, self._check_leaderless, self._leaderless_since)

    def _check_leaderless(self, since: float) -> None:
        if self._leaderless_since == since:
            self.on_out_of_service()

    def _on_service(self, is_slow: bool, is_stalled: bool) -> None:
        self._is_slow = is_slow
        self._is_stalled = is_stalled
        if not self._has_just_sent_away:
            self._send_away_if_slow()

    def _send_away_if_slow(self) -> None:
        self._has_just_sent_away = self._is_slow
        if self._is_slow:
            reason = msgspec.json.decode(self.native.status()).get("lagging") or "it was behind the log"
            LOG.warning("this node sends its agents and clients to other nodes, because %s", reason)
            self._loop.call_later(SEND_AWAY_INTERVAL_S, self._send_away_if_slow)
            self.on_out_of_service()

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
        Notice.SERVICE: _on_service,
        Notice.STOPPED: _on_stop,
        Notice.SCHEDULES: _on_schedules,
        Notice.LOCK: _on_lock,
        Notice.SESSION: _on_session,
        Notice.BLOB: lambda self, *blob: self.on_blob(*blob),
        Notice.BLOBS: lambda self, verify: self.on_blobs(verify),
    }

    @property
    def is_leaderless(self) -> bool:
        """Whether no leader has been known for at least one election timeout."""
        since = self._leaderless_since
        return since is not None and self._now() - since >= ELECTION_TIMEOUT_S

    @property
    def has_current_data(self) -> bool:
        """Whether this node knows a leader and keeps up with its log."""
        return self.leader is not None and not self._is_slow and not self._is_stalled

    @property
    def is_cut_off(self) -> bool:
        """Whether the leader appears to be unreachable, or this node has stalled. Requests that need a leader are then rejected
        immediately.
        """
        if self._liveness.is_silent:
            self._probe()
            return True
        return self._is_stalled or self.is_leaderless

    def _cut_off_problem(self) -> ProblemError:
        if self._is_stalled:
            detail = "this node is not keeping up with the cluster, so nothing was done. Retry, or use another node."
            # A new connection lets a load balancer choose another node.
            return UnavailableError(detail, code="no_leader", headers=b"Connection: close\r\n")
        return _no_leader()

    def _expect_response(self) -> None:
        self._liveness.on_request()
        self._check_silence_later()

    def _check_silence_later(self) -> None:
        if not self._is_silence_check_due:
            self._is_silence_check_due = True
            self._loop.call_later(PROBE_AFTER_S, self._check_silence)

    def _check_silence(self) -> None:
        """Probes the leader before it counts as silent, because a write to slow disks can take longer than that."""
        self._is_silence_check_due = False
        if not self._liveness.is_waiting or self.stopped is not None:
            return
        self._check_silence_later()
        if self._liveness.silent_s >= PROBE_AFTER_S:
            self._probe()

    def _probe(self) -> None:
        """Sends a read index request, to which a leader responds without waiting for a disk."""
        if self._probing:
            return

        def ended(_: ProblemError | None = None) -> None:
            self._probing = False

        try:
            self._reads_in_flight[self.native.read_index(HEARTBEAT_TIMEOUT_MS)] = [(ended, ended)]
        except Busy:
            return
        self._probing = True
        self._expect_response()

    # ---- Watches ----

    def watch_task(self, task_id: bytes, callback: Callable[[int], None]) -> Callable[[], None]:
        """Calls `callback` with the status number whenever the task changes. Returns a function that ends the watch."""
        return _subscribe(self._tasks, task_id, callback, self.native.watch_task)

    def watch_agent(self, agent_id: str, callback: Callable[[bool, bytes | None], None]) -> Callable[[], None]:
        """Calls `callback` whenever there are updates for an agent. Returns a function that ends the watch.

        The callback receives whether the agent itself changed, and the ids of the changed tasks (None for all of its tasks).
        """
        return _subscribe(self._agents, agent_id, callback, self.native.watch_agent)

    def is_agent_connected(self, agent_id: str) -> bool:
        """Returns whether the agent is waiting for updates on this node."""
        return agent_id in self._agents

    def watch_lock(self, asked: int, callback: Callable[[int], None]) -> Callable[[], None]:
        """Calls `callback` with the lock's token, or 0 on failure, when a lock wait ends. Returns a function
        that ends the watch.
        """
        return _subscribe(self._locks, asked, callback, self.native.watch_lock)

    def watch_session(self, tenant: str, name: str, callback: Callable[[], None]) -> Callable[[], None]:
        """Calls `callback` whenever the session may have changed. Returns a function that ends the watch."""
        return _subscribe(self._sessions, (tenant, name), callback, self.native.watch_session)

    def watch_events(self, callback: Callable[[int], None]) -> Callable[[], None]:
        """Calls `callback` with the latest revision whenever there are new events. Returns a function that ends the watch."""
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
    """Calls `then`, and reports any exception that it raises to `failed`."""
    try:
        then(*arguments)
    except ProblemError as problem:
        failed(problem)
    except Exception:
        LOG.exception("internal error: a callback failed, responding with status 500; please report this bug")
        failed(
            ProblemError("the request failed because of an internal error. Retry, and check the server log if it fails again.")
        )


def _log_failure(problem: ProblemError) -> None:
    LOG.error("internal error: a watch callback failed: %s; please report this bug", problem)


def _no_leader() -> ProblemError:
    return UnavailableError("this node cannot reach a leader, so nothing was done. Retry, or use another node.", code="no_leader")


def refusal(native: NativeNode) -> ProblemError:
    """Returns the error for a node that rejects requests because its state may be damaged, or because no majority of nodes agrees
    on the state.
    """
    status = msgspec.json.decode(native.status())
    if status.get("fenced"):
        return UnavailableError(
            f"this node has fenced itself: {status['fenced']}. Use another node while it recovers.",
            code="fenced",
            retry_after_s=1,
        )
    stopped = status.get("writes_stopped")
    return UnavailableError(
        stopped or "this node is not accepting writes. Retry on another node, and check `taskquorum cluster status`.",
        code="writes_stopped",
        retry_after_s=1,
    )


def _busy() -> ProblemError:
    return BusyError("this node's queue is full, so nothing was done. Retry after a short pause.", retry_after_s=1)


def _failure(end: int) -> ProblemError:
    if end == ProposalEnd.OUTCOME_UNKNOWN:
        return OutcomeUnknownError(
            "the request timed out and may or may not take effect. Retry with the same id or idempotency key."
        )
    return UnavailableError(
        "the request timed out waiting for a leader, so nothing was done. Retry, or use another node.", code="no_leader"
    )
