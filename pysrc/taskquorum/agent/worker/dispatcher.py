"""Follows each attempt of an agent from its assignment to its outcome.

runner/executor.py calls the task functions, and attempt/outbox.py holds the outcomes until reporter.py has sent them.

A server may assign one more task than the agent has slots. That task waits in `_prefetched` and starts as soon as one of the
preceding attempts finishes on this agent.

Invariants:

* An attempt is in only one of three states: waiting in `_prefetched`, running in `_attempts`, or finished and kept in the outbox
  until a server acknowledges its result.
* No attempt starts unless the lease is HELD.
* An agent with `max_tasks` starts at most that many attempts. It ignores further assignments, and the cluster requeues them
  without counting a failure or a loss.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from types import MethodType
from typing import Any

import orjson

from taskquorum.agent.attempt.outbox import Outbox, OutboxItem
from taskquorum.agent.attempt.output import OutputSender
from taskquorum.agent.attempt.requests import AgentRequests
from taskquorum.agent.bidding import Bidding, BidFunction
from taskquorum.agent.config import AgentConfig, Counts
from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import LeaseLost
from taskquorum.agent.isolation.parent import Processes
from taskquorum.agent.replay import effect_threads
from taskquorum.agent.runner.executor import Executor, TaskType
from taskquorum.agent.runner.outcome import Ended, Stop, failure
from taskquorum.agent.runner.running_attempt import Attempt
from taskquorum.agent.runner.tracing import delivering
from taskquorum.agent.runtime.persistence import persist
from taskquorum.agent.worker.channel import HeldAttempts
from taskquorum.agent.worker.departure import Departure
from taskquorum.agent.worker.reporter import Reporter
from taskquorum.agent.worker.retirement import Retirement
from taskquorum.agent.worker.stop_confirmations import StopConfirmations
from taskquorum.client.transport import Link
from taskquorum.common.json_values import encode
from taskquorum.common.lease import Key, Lease, lease_clock
from taskquorum.errors import ProblemError, StaleEpochError

REPORT_START_S = 0.05
"""An attempt's start is reported only after it has run for this many seconds. Shorter attempts report only their result."""

log = logging.getLogger("taskquorum.agent")


class Dispatcher:
    """Starts the attempts that are assigned to one agent and queues their outcomes. It is the `EventHandler` of the channels."""

    def __init__(
        self,
        config: AgentConfig,
        types: Mapping[str, TaskType],
        bidders: Mapping[str, BidFunction],
        counts: Counts,
        *,
        link: Link,
        output_link: Link,
        lease: Lease,
        retirement: Retirement,
        departure: Departure,
        on_unregistered: Callable[[ProblemError], None],
        redeliver: Callable[[], None],
    ) -> None:
        """`redeliver` asks the cluster for the assignments that the agent lacks. A stream otherwise sends each only once."""
        self._redeliver = redeliver
        self._postponed: set[Key] = set()
        """The attempts that were delivered again while their abandoned functions were still running."""
        self._config = config
        self._counts = counts
        self._link = link
        self._lease = lease
        self._retirement = retirement
        self._departure = departure
        self._on_unregistered = on_unregistered
        self._loop = asyncio.get_running_loop()
        self._output = OutputSender(output_link, config.id, lambda key: key in self._attempts)
        self._requests = AgentRequests(self._link, config.id, self._output.emit)
        self._requests.send_output = self._output.hurry
        self._requests.has_free_slot = lambda: len(self._attempts) < config.slots and self._retirement.has_room()
        self._outbox = Outbox(self._lease)
        self._bidding = Bidding(bidders, self._wake)
        self._processes = Processes(config, types, self._lease, self._output, link.pin)
        self._executor = Executor(types, self._link, self._processes.run, self._on_end, device_room=self._processes)
        self._executor.kept.slots = int(config.slots)
        self._stops = StopConfirmations(link, config.id, self._executor.working)
        self._attempts: dict[Key, Attempt] = {}
        self._prefetched: dict[Key, Mapping[str, Any]] = {}
        self._unreported: dict[Attempt, None] = {}
        """Running attempts whose start has not been reported yet, oldest first."""
        self._report_timer: asyncio.TimerHandle | None = None
        self._reporter: Reporter | None = None
        self._is_registered = False
        self._on_start: Callable[[], None] = lambda: None

    @property
    def running(self) -> Collection[Attempt]:
        """A live view of the running attempts."""
        return self._attempts.values()

    def begin_registration(self, machine_version: int, on_start: Callable[[], None]) -> Reporter:
        """Prepares for a new registration, and returns its reporter. `on_start` is called whenever an attempt starts."""
        self._on_start = on_start
        self._requests.machine_version = machine_version
        self._is_registered = True
        self._executor.kept.evict_all()
        if self._requests.histories is not None:
            self._requests.histories.clear()
        self._reporter = Reporter(
            self._outbox,
            self._lease,
            self._bidding,
            self._counts,
            blobs=self._requests.blobs,
            on_settled=self._note_idle,
            on_lost=self._on_revoked,
            on_rejected=self._confirm_stop,
            on_unregistered=self._on_unregistered,
        )
        self._note_idle()
        return self._reporter

    def end_registration(self) -> None:
        """Abandons all attempts and their unsent outcomes."""
        self._is_registered = False
        self.abandon("the agent's registration has ended")
        self._outbox.clear()

    def abandon(self, reason: str, *, but: Context | None = None) -> None:
        """Abandons the running and the prefetched attempts, except the one whose context is `but`."""
        running = [key for key, attempt in self._attempts.items() if attempt.context is not but]
        for key in [*running, *self._prefetched]:
            self._lose(key, reason)

    async def stop_functions(self, timeout_s: float) -> None:
        """Abandons all attempts, and waits up to `timeout_s` until their functions have returned."""
        self.abandon("the agent is shutting down")
        await self._executor.wait_until_stopped(timeout_s)

    async def outlast_effects(self, timeout_s: float) -> list[str]:
        """Waits up to `timeout_s` for effect threads, including isolated ones. Returns a label for each that is still running."""
        own, isolated = await asyncio.gather(
            effect_threads.outlast_agent(self._requests.agent_id, timeout_s), self._processes.outlast_effects(timeout_s)
        )
        return own + isolated

    async def close(self) -> None:
        await self._stops.close()
        await self._executor.close()
        await self._processes.close()
        await self._output.close()
        self._requests.steps.close()

    def _note_idle(self) -> None:
        if not self._attempts and not self._outbox.unsettled:
            self._retirement.note_idle()

    # ---- events from the cluster (channel.EventHandler) -----------------------------------------

    def on_unregistered(self, problem: ProblemError) -> None:
        self._on_unregistered(problem)

    def held_attempts(self) -> HeldAttempts:
        return HeldAttempts(list(self._attempts), self._outbox.ended(), list(self._prefetched))

    def on_assignment(self, assignment: Mapping[str, Any]) -> bool:
        key = (assignment["task_id"], assignment["epoch"])
        now = lease_clock()
        if self._departure.is_draining or not self._retirement.has_room(len(self._prefetched)):
            return False
        if key in self._executor.working:
            if key not in self._attempts:
                self._postponed.add(key)
            return False
        if not self._lease.take(key, now, assignment.get("submit_revision", 0)):
            return False
        if "after" in assignment or not self._lease.is_held(key, now):
            self._prefetched[key] = assignment
            self._start_prefetched()
        else:
            self._start(key, assignment)
        return True

    def on_command(self, command: Mapping[str, Any]) -> None:
        kind = command.get("kind")
        key = (command.get("task_id"), command.get("epoch"))
        attempt = self._attempts.get(key)  # type: ignore[arg-type]  # A drain names no task.
        if kind in ("revoke", "reconcile"):
            if attempt is not None or key in self._prefetched:
                self._lose(key, str(command.get("reason") or kind))  # type: ignore[arg-type]
        elif attempt is None:
            return
        elif kind == "cancel" and attempt.stop is None and "cancel_requested" not in attempt.assignment:
            log.info("%s: cancellation requested (%s)", _title(attempt), command.get("reason"))
            self._executor.interrupt(attempt, Stop.CANCEL)
        elif kind == "budget":
            attempt.context._state.is_over_budget = True
            if attempt.interrupt is not None:
                attempt.interrupt(None)

    def on_stream(self, is_open: bool) -> None:
        self._requests.has_stream = is_open

    def on_steps(self, key: Key, last_number: int) -> None:
        if (attempt := self._attempts.get(key)) is not None:
            (attempt.announce or attempt.context._state.announce)(last_number)

    def on_calls(self, calls: Sequence[Mapping[str, Any]]) -> None:
        if calls:
            self._bidding.on_calls(calls)

    def on_heartbeat(self, reply: Mapping[str, Any]) -> None:
        self._requests.machine_version = max(self._requests.machine_version, reply["machine_version"])
        for command in reply.get("commands") or ():
            self.on_command(command)
        for item in reply.get("stopping", ()):
            key = (item["task_id"], item["epoch"])
            self._lose(key, "the cluster has revoked it")
            self._lease.finish(key)  # The assignment may still be on its way, and must not start after the confirmation.
            self._confirm_stop(key)
        if self._prefetched:
            self._start_prefetched()  # The heartbeat may have renewed a suspended lease.
        if self._outbox.is_ready:
            self._wake()

    def on_lost(self, keys: Sequence[Key]) -> None:
        """Abandons the attempts that a heartbeat response no longer lists as assigned to this agent."""
        for key in keys:
            self._lose(key, "the cluster no longer assigns it to this agent")

    def _on_revoked(self, entry: OutboxItem, reason: str) -> None:
        if entry.result is not None:
            self._counts.lost += 1
            log.warning(
                "the result of task %s (epoch %d) was discarded because this agent no longer holds the task: %s",
                *entry.key,
                reason,
            )
            self._confirm_stop(entry.key)
        else:
            self._lose(entry.key, reason)
        self._note_idle()

    def _lose(self, key: Key, reason: str) -> None:
        """Abandons an attempt that this agent no longer holds. Its function is interrupted, and its outcome is not reported."""
        if key in self._attempts and self._attempts[key].is_suspending:
            return
        self._lease.lose(key)
        self._prefetched.pop(key, None)
        attempt = self._attempts.pop(key, None)
        if attempt is not None:
            self._counts.lost += 1
            log.warning("%s was lost and is being stopped on this agent: %s", _title(attempt), reason)
            self._outbox.drop(attempt.entry)
            self._output.drop(key)
            attempt.context._state.lose(reason)
            self._executor.interrupt(attempt, Stop.LOST)
            self._confirm_stop(key)
        self._note_idle()

    def _confirm_stop(self, key: Key) -> None:
        if self._is_registered:
            self._stops.add(key)

    # ---- attempts -------------------------------------------------------------------------------

    def _start(self, key: Key, assignment: Mapping[str, Any], predecessors: tuple[OutboxItem, ...] = ()) -> None:
        self._retirement.note_start()
        wake = MethodType(self._on_progress, key)  # This binds the key like `functools.partial`, in less time.
        if assignment.get("devices"):
            self._executor.evict_unless_devices_are_free(key, assignment)
        kept = self._executor.kept.take(assignment)
        if kept is None:
            given = assignment.get("inputs")
            config = self._config
            inputs = {name: entry.get("result") for name, entry in given.items()} if given else {}
            context = Context(assignment, inputs, self._lease, wake, self._requests, config.strict_replay)
            config.apply_to(context)
        else:
            context = kept.attempt.context
            context._state.resume(assignment, wake)
        entry = self._outbox.open(key, context._state.progress, predecessors)
        entry.tenant = context._state.tenant
        attempt = self._attempts[key] = Attempt(key, assignment, context, entry, self._loop.time())
        context._state.hold.confirm_start = self._confirm_start
        if assignment.get("confirm_start"):
            self._report_start(entry)
        else:
            self._unreported[attempt] = None
            if self._report_timer is None:
                self._report_timer = self._loop.call_later(REPORT_START_S, self._report_starts)
        self._on_start()
        if kept is None:
            self._executor.start(attempt)
        else:
            self._executor.resume(attempt, kept)

    def _report_starts(self) -> None:
        """Reports the start of the attempts that are still running after `REPORT_START_S`."""
        now = self._loop.time()
        self._report_timer = None
        for attempt in list(self._unreported):
            if now < attempt.started_at + REPORT_START_S:
                self._report_timer = self._loop.call_at(attempt.started_at + REPORT_START_S, self._report_starts)
                return
            del self._unreported[attempt]
            self._report_start(attempt.entry)

    def _report_start(self, entry: OutboxItem) -> None:
        entry.begun = True
        self._outbox.mark_ready(entry)
        self._wake()

    def _confirm_start(self, key: Key) -> asyncio.Future[None] | None:
        """Reports an attempt's start to the cluster now, because its first step cannot run until the start is confirmed.

        Returns a future that completes when the cluster accepts or rejects the start, or None if it already has.
        """
        if (attempt := self._attempts.get(key)) is None:
            raise LeaseLost(f"the attempt {key[1]} of task {key[0]} has already finished. Do not use ctx after that.")
        if attempt in self._unreported:
            del self._unreported[attempt]
            self._report_start(attempt.entry)
        return attempt.entry.follow_start(self._loop)

    def _start_prefetched(self) -> None:
        """Starts the prefetched attempts whose slots have become free.

        A prefetched attempt is assigned in advance, and waits until one of the attempts ahead of it finishes on this agent. A
        revoked attempt does not count as finished: the server gives its slot to another task and revokes the prefetched attempt
        too.
        """
        running = {task_id for task_id, _ in self._attempts}
        for key, assignment in list(self._prefetched.items()):
            before = assignment.get("after", ())
            if before and running.issuperset(before):
                continue
            if self._lease.is_held(key, lease_clock()):
                del self._prefetched[key]
                self._start(key, assignment, self._outbox.ended_among(before))

    def _on_progress(self, key: Key) -> None:
        """Called, from any thread, when an attempt has something to report."""
        with contextlib.suppress(RuntimeError):  # The event loop has been closed.
            self._loop.call_soon_threadsafe(self._note_progress, key)

    def _note_progress(self, key: Key) -> None:
        entry = self._outbox.entry(key)
        if entry is None or self._reporter is None:
            return
        self._outbox.mark_ready(entry)
        if entry.progress.urgent:
            self._reporter.wake()
        else:
            self._reporter.wake_later()

    def _wake(self) -> None:
        if self._reporter is not None:
            self._reporter.wake()

    def _on_end(self, attempt: Attempt, ended: Ended) -> None:
        """Called when a task function has finished."""
        self._unreported.pop(attempt, None)
        if attempt.stop is Stop.LOST or self._attempts.get(attempt.key) is not attempt:
            if attempt.key in self._postponed:
                self._postponed.remove(attempt.key)
                self._redeliver()
            else:
                self._confirm_stop(attempt.key)
            return
        if ended.is_lost:
            self._lose(attempt.key, ended.reason)
            self._redeliver()
        elif self._output.has_output(attempt.key):
            attempt.task = self._loop.create_task(self._flush_output(attempt, ended))
        else:
            self._report_end(attempt, ended)

    async def _flush_output(self, attempt: Attempt, ended: Ended) -> None:
        """Sends the attempt's remaining output before its outcome, because the cluster rejects output from a finished attempt."""
        has_died = (ended.wire.get("error") or {}).get("code") == "process_died"
        missing = await self._output.flush(attempt.key, is_whole=not has_died)
        if self._attempts.get(attempt.key) is not attempt:
            return
        if missing:
            attempt.context.log(
                f"{missing} bytes of ctx.emit output were dropped because they did not reach the leader in time", "warn"
            )
        self._report_end(attempt, ended)

    def _report_end(self, attempt: Attempt, ended: Ended) -> None:
        if self._retirement.has_room() or self._departure.unassignable.is_set():
            self._release(attempt, ended)
        else:
            attempt.task = self._loop.create_task(self._release_when_unassignable(attempt, ended))

    async def _release_when_unassignable(self, attempt: Attempt, ended: Ended) -> None:
        """Delays the outcome of one of the agent's last attempts, because the cluster would give its slot to another task."""
        await self._departure.wait_until_unassignable()
        if self._attempts.get(attempt.key) is attempt:
            self._release(attempt, ended)

    def _release(self, attempt: Attempt, ended: Ended) -> None:
        if ended.question is not None:
            attempt.task = self._loop.create_task(self._suspend(attempt, ended.question))
        else:
            self._settle(attempt, ended)

    def _settle(self, attempt: Attempt, ended: Ended) -> None:
        del self._attempts[attempt.key]
        context = attempt.context
        wire = ended.wire
        size = len(ended.result or b"")
        if wire["status"] == "failed":
            self._counts.failed += 1
            self._log_failure(attempt, ended)
        else:
            self._counts.completed += 1
            wire["result"] = orjson.Fragment(ended.result or b"null")
            if ended.session is not None:
                wire["session"] = orjson.Fragment(ended.session)
                size = size + len(ended.session)
        context._state.account(wire)
        wire["task_id"], wire["epoch"] = attempt.key
        if context._state.trace is not None:
            attempt.entry.delivered = delivering(context)
        self._outbox.end(attempt.entry, wire, size)
        if self._prefetched:
            self._start_prefetched()
        self._wake()

    def _log_failure(self, attempt: Attempt, ended: Ended) -> None:
        if ended.trace:
            attempt.context._state.progress.log_traceback(ended.trace)
            log.error("%s failed: %s\n%s", _title(attempt), ended.reason, ended.trace.rstrip())
        elif attempt.stop is Stop.CANCEL:
            log.info("%s was cancelled: %s", _title(attempt), ended.reason)
        else:
            log.warning("%s failed: %s", _title(attempt), ended.reason)

    async def _suspend(self, attempt: Attempt, question: dict[str, Any]) -> None:
        """Suspends the attempt with its wake-up conditions. The attempt fails if the request is rejected."""
        context = attempt.context
        body = {"agent_id": self._config.id, "epoch": attempt.key[1], **question.get("await", question)}
        if context.cost:
            body["cost"] = context.cost
        try:
            if flushed := self._outbox.flush(attempt.entry):
                self._wake()
                with contextlib.suppress(ProblemError):
                    await asyncio.wrap_future(flushed)
            if self._attempts.get(attempt.key) is not attempt:
                return
            await persist(context._state.hold, lambda: self._send_suspension(attempt, body))
        except (StaleEpochError, LeaseLost) as error:
            context._state.evict()
            self._lose(attempt.key, str(error))
        except ProblemError as problem:
            context._state.evict()
            self._settle(attempt, Ended(failure(problem.code, str(problem), retryable=False)))
        else:
            self._attempts.pop(attempt.key, None)
            self._outbox.drop(attempt.entry)
            self._lease.finish(attempt.key)
            self._start_prefetched()
            self._note_idle()

    async def _send_suspension(self, attempt: Attempt, body: Mapping[str, Any]) -> None:
        attempt.is_suspending = True
        try:
            await self._link.call("POST", f"/tasks/{attempt.key[0]}/steps/await", body=encode(body, "question"), safe=True)
        finally:
            attempt.is_suspending = False


def _title(attempt: Attempt) -> str:
    context = attempt.context
    return f"task {context.task_type} {context.task_id} attempt {context.attempt}"
