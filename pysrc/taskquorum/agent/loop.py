"""The life of a running agent: register, take what the cluster assigns, run it, report it, drain.

This file connects the parts: how assignments come and reports go is `channel.py`, what is reported `outbox.py` and
`reporter.py`, how functions are called `executor.py`. Heartbeats have a thread of their own (`heartbeat.py`).

A server may assign one task more than the agent has slots: it waits in `_prefetched`, and starts the moment one of the attempts
before it has ended here.

What always holds: an attempt is in `_prefetched`, or in `_attempts`, or has ended and is in the outbox until a server answered
for its result; never in two of them. None starts while the lease is not HELD.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import orjson

from taskquorum.agent.attempt import Ended, Stop, failure
from taskquorum.agent.attempt_calls import Calls
from taskquorum.agent.bidding import Bidding, BidFunction
from taskquorum.agent.channel import (
    HeldAttempts,
    PollChannel,
    StreamChannel,
    StreamFailure,
)
from taskquorum.agent.config import AgentConfig, Counts
from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import LeaseLost
from taskquorum.agent.executor import Attempt, Executor, TaskType
from taskquorum.agent.exit_guard import guard
from taskquorum.agent.heartbeat import HeartbeatThread
from taskquorum.agent.outbox import Entry, Outbox
from taskquorum.agent.output import OutputSender
from taskquorum.agent.process_isolation import Processes
from taskquorum.agent.registration import Registered, Registration
from taskquorum.agent.reporter import Reporter
from taskquorum.agent.task_logs import capture, show_warnings
from taskquorum.agent.tracing import delivering
from taskquorum.client.transport import Credentials, Link
from taskquorum.common.json_values import encode
from taskquorum.common.lease import Key, Lease, lease_clock
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError, StaleEpochError, TaskquorumError

REPORT_START_S = 0.05
"""The start of an attempt is reported if it runs for so long: shorter ones cost no command for it."""
OLD_SERVER_S = 30.0
"""So long an agent polls after it met a server without streams, before it tries them again."""
CLOSE_S = 3.0
"""Longest time for each request that an agent sends when it leaves."""
NAMED_MAX = 5
"""Tasks that a log line names."""

log = logging.getLogger("taskquorum.agent")


class AgentLoop:
    """Runs one agent in the current event loop."""

    def __init__(
        self,
        config: AgentConfig,
        types: Mapping[str, TaskType],
        counts: Counts,
        bidders: Mapping[str, BidFunction] = {},
    ) -> None:
        self._config = config
        self._counts = counts
        self._loop = asyncio.get_running_loop()
        self._link = Link(config.servers, credentials=Credentials(config.token, config.ca))
        self._registration = Registration(config, types, self._link)
        self._lease = Lease()
        output_link = Link(config.servers, credentials=self._link.credentials)
        self._output = OutputSender(output_link, config.id, lambda key: key in self._attempts)
        self._calls = Calls(self._link, config.id, self._output.emit)
        self._outbox = Outbox(self._lease)
        self._bidding = Bidding(bidders, self._wake)
        self._processes = Processes(config, types, self._lease, self._output)
        self._executor = Executor(types, self._link, self._processes.run, self._on_end)
        self._attempts: dict[Key, Attempt] = {}
        self._prefetched: dict[Key, Mapping[str, Any]] = {}
        self._unreported: deque[Attempt] = deque()
        """Attempts whose start was not reported, oldest first."""
        self._report_timer: asyncio.TimerHandle | None = None
        self._reporter: Reporter | None = None
        self._channel: StreamChannel | PollChannel | None = None
        self._heartbeats: HeartbeatThread | None = None
        self._draining = self._has_left = False
        self._unregistered = asyncio.Event()
        self._refusal: ProblemError | None = None
        """Why no server accepts this agent."""
        self._idle = asyncio.Event()

    async def run(self, stop: asyncio.Event) -> None:
        """Until `stop`, then drains and leaves. Raises ProblemError when the registration itself is refused."""
        show_warnings()
        stopping = asyncio.create_task(stop.wait())
        unguard, uncapture = guard(self._loop), capture(self._config.task_logs)
        try:
            while not stop.is_set():
                registered = asyncio.create_task(self._registration.register())
                await asyncio.wait({registered, stopping}, return_when=asyncio.FIRST_COMPLETED)
                if not registered.done():
                    registered.cancel()
                    return
                await self._serve(registered.result(), stopping)
        finally:
            await self._executor.close()
            await self._processes.close()
            await self._output.close()
            unguard()
            uncapture()
            stopping.cancel()
            await self._link.close()

    # ---- one registration -----------------------------------------------------------------------

    async def _serve(self, granted: Registered, stopping: asyncio.Task[bool]) -> None:
        """Until the registration has ended, or `stopping` has drained."""
        self._unregistered.clear()
        self._calls.histories.clear()
        self._lease.grant(granted.sent_at, granted.lease_ms)
        log.info("registered as %s (agent_epoch %d) at %s", self._config.id, granted.agent_epoch, self._link.server)
        reporter = self._reporter = Reporter(
            self._outbox,
            self._lease,
            self._bidding,
            self._counts,
            on_settled=self._note_idle,
            on_lost=self._on_revoked,
            on_unregistered=self.on_unregistered,
        )
        heartbeats = self._heartbeats = self._heartbeat_thread(granted)
        heartbeats.start()
        listening = asyncio.create_task(self._listen(granted, reporter, heartbeats))
        unregistered = asyncio.create_task(self._unregistered.wait())
        warning = asyncio.create_task(self._registration.warn_if_cordoned())
        try:
            await asyncio.wait({listening, unregistered, stopping}, return_when=asyncio.FIRST_COMPLETED)
            if listening.done() and (error := listening.exception()) is not None:
                log.error("an event from a server could not be handled", exc_info=error)
            if stopping.done() and not self._unregistered.is_set():
                await self._drain(unregistered)
        finally:
            for task in (listening, unregistered, warning):
                task.cancel()
            await reporter.close()
            await asyncio.gather(listening, unregistered, warning, return_exceptions=True)
            await asyncio.to_thread(heartbeats.stop)
            for key in [*self._attempts, *self._prefetched]:
                self._lose(key, "the agent's registration has ended")
            self._outbox.clear()
        if self._refusal is not None:
            raise self._refusal

    def _heartbeat_thread(self, granted: Registered) -> HeartbeatThread:
        def call(function: Callable[..., None]) -> Callable[..., None]:
            return lambda *arguments: self._threadsafe(function, *arguments)

        return HeartbeatThread(
            self._link.servers,
            self._link.credentials,
            self._config.id,
            granted.agent_epoch,
            granted.heartbeat_ms,
            self._lease,
            running=lambda: list(self._attempts),
            on_reply=call(self._on_heartbeat),
            on_lost=call(self._on_lost),
            on_unregistered=call(self.on_unregistered),
            on_failure=call(self._on_heartbeat_failure),
        )

    async def _listen(self, granted: Registered, reporter: Reporter, heartbeats: HeartbeatThread) -> None:
        """By streams where they get through, else by polls."""
        poll = PollChannel(self._link, self._config.id, granted.agent_epoch, self, heartbeats.note_reported)
        stream = StreamChannel(self._link, self._config.id, granted.agent_epoch, self)
        while granted.has_streams:
            self._channel = reporter.channel = stream
            reporter.wake()
            failure = await stream.listen()
            if failure is StreamFailure.UNREGISTERED:
                return
            self._channel = reporter.channel = poll
            reporter.wake()
            if failure is StreamFailure.BUFFERED:
                log.warning("a proxy on the way holds long answers back: the agent falls back to polling, which is slower")
                break
            # A node of an older release, in a rolling upgrade.
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(poll.listen(), OLD_SERVER_S)
                return
        self._channel = reporter.channel = poll
        heartbeats.reports_starts = not granted.has_streams
        await poll.listen()

    async def _drain(self, unregistered: asyncio.Task[bool]) -> None:
        """Takes no new tasks, waits for running attempts until the grace period is over, then deregisters."""
        self._draining = True
        if self._attempts:
            log.warning(
                "draining: waiting up to %g s for %s; Ctrl-C or SIGTERM again ends the agent at once",
                self._config.drain_grace_s,
                _named(self._attempts.values()),
            )
        path = f"/agents/{segment(self._config.id)}"
        with contextlib.suppress(TaskquorumError):
            await self._link.call("POST", f"{path}/drain", safe=True, timeout_s=CLOSE_S)
        self._note_idle()
        idle = asyncio.create_task(self._idle.wait())
        await asyncio.wait({idle, unregistered}, timeout=self._config.drain_grace_s, return_when=asyncio.FIRST_COMPLETED)
        idle.cancel()
        if self._attempts:
            log.warning("drain timed out, requeued %s", _named(self._attempts.values()))
        if unregistered.done():
            return  # Another process has registered under this id: the request would remove that one.
        self._has_left = True
        with contextlib.suppress(TaskquorumError):
            await self._link.call("DELETE", path, safe=True, timeout_s=CLOSE_S)

    def _note_idle(self) -> None:
        if self._draining and not self._attempts and not self._outbox.unsettled:
            self._idle.set()

    # ---- events from the cluster (channel.EventHandler) -----------------------------------------

    def on_unregistered(self, problem: ProblemError) -> None:
        if self._unregistered.is_set() or self._has_left:
            return
        if problem.status in (401, 403):
            self._refusal = problem  # No server will accept this token: `run` raises it.
        log.warning("the registration of agent %s has ended: %s", self._config.id, problem)
        self._unregistered.set()

    def held_attempts(self) -> HeldAttempts:
        return HeldAttempts(list(self._attempts), self._outbox.ended(), list(self._prefetched))

    def on_assignment(self, assignment: Mapping[str, Any]) -> bool:
        key, now = (assignment["task_id"], assignment["epoch"]), lease_clock()
        if self._draining or key in self._executor.working or not self._lease.take(key, now):
            return False
        if "after" in assignment or not self._lease.is_held(key, now):
            self._prefetched[key] = assignment
            self._start_prefetched()
        else:
            self._start(key, assignment)
        return True

    def on_command(self, command: Mapping[str, Any]) -> None:
        kind, key = command.get("kind"), (command.get("task_id"), command.get("epoch"))
        attempt = self._attempts.get(key)  # type: ignore[arg-type]  # A drain names no task.
        if kind in ("revoke", "reconcile"):
            if attempt is not None or key in self._prefetched:
                self._lose(key, str(command.get("reason") or kind))  # type: ignore[arg-type]
        elif attempt is None:
            return
        elif kind == "cancel" and attempt.stop is None:
            log.info("%s: cancel requested (%s)", _title(attempt), command.get("reason"))
            attempt.context.ask_to_stop()
            self._executor.interrupt(attempt, Stop.CANCEL)
        elif kind == "budget":
            attempt.context.note_over_budget()
            if attempt.interrupt is not None:
                attempt.interrupt(None)

    def on_calls(self, calls: Sequence[Mapping[str, Any]]) -> None:
        if calls:
            self._bidding.on_calls(calls)

    def _on_heartbeat(self, commands: Sequence[Mapping[str, Any]]) -> None:
        for command in commands:
            self.on_command(command)
        if self._prefetched:
            self._start_prefetched()  # The lease may hold again.
        if self._outbox.is_ready:
            self._wake()

    def _on_heartbeat_failure(self, server: str) -> None:
        """It does not answer heartbeats: a stream from it may hang as well."""
        if self._link.server == server and len(self._link.servers) > 1 and self._channel is not None:
            self._link.next_server(server)
            self._channel.reopen()

    def _on_lost(self, keys: Sequence[Key]) -> None:
        """A heartbeat's answer did not list these. If the node only lagged behind, they are assigned again."""
        for key in keys:
            self._lose(key, "the cluster no longer assigns it to this agent")
        if self._channel is not None:
            self._channel.reopen()

    def _on_revoked(self, entry: Entry, reason: str) -> None:
        if entry.result is not None:
            self._counts.lost += 1
            log.warning("task %s epoch %d: result dropped: %s", *entry.key, reason)
        else:
            self._lose(entry.key, reason)
        self._note_idle()

    def _lose(self, key: Key, reason: str) -> None:
        """The attempt is no longer the agent's: its function is to stop, nothing is reported."""
        if key in self._attempts and self._attempts[key].is_suspending:
            return
        self._lease.lose(key)
        self._prefetched.pop(key, None)
        attempt = self._attempts.pop(key, None)
        if attempt is not None:
            self._counts.lost += 1
            log.warning("%s lost: %s", _title(attempt), reason)
            self._outbox.drop(attempt.entry)
            self._output.drop(key)
            attempt.context.lose(reason)
            self._executor.interrupt(attempt, Stop.LOST)
        self._note_idle()

    # ---- attempts -------------------------------------------------------------------------------

    def _start(self, key: Key, assignment: Mapping[str, Any], predecessors: tuple[Entry, ...] = ()) -> None:
        given = assignment.get("inputs")
        inputs = {name: entry.get("result") for name, entry in given.items()} if given else {}
        context = Context(assignment, inputs, self._lease, lambda: self._on_journal(key), self._calls)
        entry = self._outbox.open(key, context.journal, predecessors)
        attempt = self._attempts[key] = Attempt(key, assignment, context, entry, self._loop.time())
        if assignment.get("confirm_start"):
            entry.begun = True
            self._outbox.mark_ready(entry)
            self._wake()
        else:
            self._unreported.append(attempt)
            if self._report_timer is None:
                self._report_timer = self._loop.call_later(REPORT_START_S, self._report_starts)
        if self._heartbeats is not None:
            self._heartbeats.send_soon()
        self._executor.start(attempt)

    def _report_starts(self) -> None:
        """Reports the start of attempts that still run after a while."""
        now, self._report_timer = self._loop.time(), None
        while self._unreported and (self._unreported[0].ended or now >= self._unreported[0].started_at + REPORT_START_S):
            attempt = self._unreported.popleft()
            if not attempt.ended:
                attempt.entry.begun = True
                self._outbox.mark_ready(attempt.entry)
                self._wake()
        if self._unreported:
            self._report_timer = self._loop.call_at(self._unreported[0].started_at + REPORT_START_S, self._report_starts)

    def _start_prefetched(self) -> None:
        """Starts what was prefetched once an attempt before it has ended here. One that a server revokes frees no slot: that is
        for another task, and the server revokes the prefetched one too."""
        running = {task_id for task_id, _ in self._attempts}
        for key, assignment in list(self._prefetched.items()):
            before = assignment.get("after", ())
            if before and running.issuperset(before):
                continue
            if self._lease.is_held(key, lease_clock()):
                del self._prefetched[key]
                self._start(key, assignment, self._outbox.ended_among(before))

    def _on_journal(self, key: Key) -> None:
        """An attempt has something to report; from any thread."""
        self._threadsafe(self._note_journal, key)

    def _note_journal(self, key: Key) -> None:
        entry = self._outbox.entry(key)
        if entry is None or self._reporter is None:
            return
        self._outbox.mark_ready(entry)
        if entry.journal.urgent:
            self._reporter.wake()
        else:
            self._reporter.wake_later()

    def _wake(self) -> None:
        if self._reporter is not None:
            self._reporter.wake()

    def _threadsafe(self, function: Callable[..., None], *arguments: Any) -> None:
        """Calls the function on the loop, from any thread; nothing when the loop has ended meanwhile."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(function, *arguments)

    def _on_end(self, attempt: Attempt, ended: Ended) -> None:
        """A function has ended."""
        if attempt.stop is Stop.LOST or self._attempts.get(attempt.key) is not attempt:
            return
        if ended.is_lost:
            self._lose(attempt.key, "another attempt holds the task")
        elif self._output.has_output(attempt.key):
            attempt.task = self._loop.create_task(self._flush_output(attempt, ended))
        else:
            self._report_end(attempt, ended)

    async def _flush_output(self, attempt: Attempt, ended: Ended) -> None:
        """Output goes before the end, after which it would be refused."""
        has_died = (ended.wire.get("error") or {}).get("code") == "process_died"
        missing = await self._output.flush(attempt.key, is_whole=not has_died)
        if self._attempts.get(attempt.key) is not attempt:
            return
        if missing:
            attempt.context.log(f"{missing} bytes of output did not reach the leader in time", "warn")
        self._report_end(attempt, ended)

    def _report_end(self, attempt: Attempt, ended: Ended) -> None:
        if ended.question is not None:
            attempt.task = self._loop.create_task(self._suspend(attempt, ended.question))
        else:
            self._settle(attempt, ended)

    def _settle(self, attempt: Attempt, ended: Ended) -> None:
        del self._attempts[attempt.key]
        context, wire = attempt.context, ended.wire
        if wire["status"] == "failed":
            self._counts.failed += 1
            self._log_failure(attempt, ended)
        else:
            self._counts.completed += 1
            wire["result"] = orjson.Fragment(ended.result or b"null")
        context.account(wire)
        wire["task_id"], wire["epoch"] = attempt.key
        if context.trace is not None:
            attempt.entry.delivered = delivering(context)
        self._outbox.end(attempt.entry, wire, len(ended.result or b""))
        if self._prefetched:
            self._start_prefetched()
        self._wake()

    def _log_failure(self, attempt: Attempt, ended: Ended) -> None:
        if ended.trace:
            attempt.context.journal.log_traceback(ended.trace)
            log.error("%s failed: %s\n%s", _title(attempt), ended.reason, ended.trace.rstrip())
        elif attempt.stop is Stop.CANCEL:
            log.info("%s was cancelled: %s", _title(attempt), ended.reason)
        else:
            log.warning("%s failed: %s", _title(attempt), ended.reason)

    async def _suspend(self, attempt: Attempt, question: dict[str, Any]) -> None:
        """Ends the attempt with its question, or with what its steps wait for; it fails when that itself is refused."""
        context, is_question = attempt.context, "await" not in question
        path = f"/tasks/{attempt.key[0]}/{'suspend' if is_question else 'steps/await'}"
        body = {"agent_id": self._config.id, "epoch": attempt.key[1], **question.get("await", question)}
        if context.cost:
            body["cost"] = context.cost
        if is_question and context.saved_checkpoint is not None:
            body["checkpoint"] = context.checkpoint
        try:
            if flushed := self._outbox.flush(attempt.entry):
                self._wake()
                with contextlib.suppress(ProblemError):
                    await asyncio.wrap_future(flushed)
            if self._attempts.get(attempt.key) is not attempt:
                return
            attempt.is_suspending = True
            try:
                await self._link.call("POST", path, body=encode(body, "question"), safe=True)
            finally:
                attempt.is_suspending = False
        except (StaleEpochError, ServerUnreachableError, LeaseLost) as error:
            self._lose(attempt.key, str(error))
        except ProblemError as problem:
            self._settle(attempt, Ended(failure(problem.code, str(problem), retryable=False)))
        else:
            del self._attempts[attempt.key]
            self._outbox.drop(attempt.entry)
            self._lease.finish(attempt.key)
            self._start_prefetched()
            self._note_idle()


def _title(attempt: Attempt) -> str:
    context = attempt.context
    return f"task {context.task_type} {context.task_id} attempt {context.attempt}"


def _named(attempts: Any) -> str:
    """How many tasks, and which, in a few words."""
    titles = [f"{attempt.context.task_type} {attempt.context.task_id}" for attempt in attempts]
    more = f" and {len(titles) - NAMED_MAX} more" if len(titles) > NAMED_MAX else ""
    return f"{len(titles)} task{'s' if len(titles) != 1 else ''}: {', '.join(titles[:NAMED_MAX])}{more}"
