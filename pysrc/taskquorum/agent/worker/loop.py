"""The main loop of an agent: it registers, stays connected to the cluster, and registers again whenever the registration ends.

This file connects the other components. channel.py talks to the servers, dispatcher.py runs the assigned attempts, heartbeat.py
sends heartbeats from a separate thread, and departure.py drains and deregisters the agent.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from taskquorum.agent.bidding import BidFunction
from taskquorum.agent.config import AgentConfig, Counts
from taskquorum.agent.context import Context
from taskquorum.agent.notices.handlers import Handlers
from taskquorum.agent.notices.subscription import Subscription
from taskquorum.agent.runner.agent_logs import announce, show_warnings
from taskquorum.agent.runner.executor import TaskType
from taskquorum.agent.runner.task_factory import guard
from taskquorum.agent.worker.channel import PollChannel, StreamChannel, StreamFailure
from taskquorum.agent.worker.departure import CLOSE_S, Departure
from taskquorum.agent.worker.dispatcher import Dispatcher
from taskquorum.agent.worker.heartbeat import HeartbeatThread
from taskquorum.agent.worker.publishing import publish
from taskquorum.agent.worker.registration import Registered, Registration
from taskquorum.agent.worker.reporter import Reporter
from taskquorum.agent.worker.retirement import Retirement
from taskquorum.agent.worker.tripwire import Tripwire
from taskquorum.client.transport import Credentials, Link
from taskquorum.common.lease import Key, Lease
from taskquorum.common.urls import parse_servers, without_userinfo
from taskquorum.errors import ProblemError, ServerUnreachableError

POLLING_S = 30.0
"""Seconds for which the agent polls after the routes of streams were not found, before it tries streams again."""
DISRUPTED_S = 3.0
"""Seconds for a task function that has cancelled the agent's own asyncio tasks to finish, and for its outcome to be reported."""

log = logging.getLogger("taskquorum.agent")

PUBLISHING_S = 1.0
"""A new agent waits at most this long for its task types to be published before it takes tasks."""


class AgentLoop:
    """Runs one agent in the current event loop."""

    def __init__(
        self,
        config: AgentConfig,
        types: Mapping[str, TaskType],
        counts: Counts,
        bidders: Mapping[str, BidFunction] = {},
        retirement: Retirement | None = None,
        publications: Mapping[str, bytes] = {},
        subscriptions: Mapping[str, Subscription] = {},
    ) -> None:
        self._publications = publications
        self._publishing: asyncio.Task[None] | None = None
        self._retirement = retirement or Retirement(config)
        self._config = config
        self._task_types = ", ".join(sorted(types))
        self._loop = asyncio.get_running_loop()
        self._link = Link(config.servers, credentials=Credentials(config.token, config.ca))
        self._handlers = Handlers(config, subscriptions, self._link.pin) if subscriptions else None
        self._registration = Registration(config, types, self._link)
        self._lease = Lease()
        self._departure = Departure(config, self._link, self._retirement)
        self._dispatcher = Dispatcher(
            config,
            types,
            bidders,
            counts,
            link=self._link,
            output_link=Link(config.servers, credentials=self._link.credentials, pin=self._link.pin),
            lease=self._lease,
            retirement=self._retirement,
            departure=self._departure,
            on_unregistered=self._on_unregistered,
            redeliver=self._reopen_channel,
        )
        self._channel: StreamChannel | PollChannel | None = None
        self._unregistered = asyncio.Event()
        self._refusal: ProblemError | None = None
        """The authentication or authorization error with which the cluster rejected this agent."""
        self._is_disrupted = False
        """True once a task function has cancelled the agent's own asyncio tasks."""

    async def run(self, stop: asyncio.Event) -> None:
        """Runs until `stop` is set or the agent retires, then drains and deregisters.

        Raises:
            ProblemError: The cluster rejected the registration.
            ServerUnreachableError: The agent has an idle limit, and the cluster was unreachable when that time had passed.
        """
        show_warnings()
        stopping = Tripwire(stop.wait(), self._on_disruption)
        unguard = guard(self._loop)
        try:
            patience_s = self._departure.patience_s
            while not stop.is_set() and not self._retirement.due.is_set():
                registered = asyncio.create_task(self._register())
                await asyncio.wait({registered, stopping}, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED)
                if not registered.done():
                    registered.cancel()
                    if stop.is_set():
                        return
                    raise ServerUnreachableError(
                        f"agent {self._config.id} could not register at {without_userinfo(self._link.server)} within "
                        f"{patience_s:g} s, so it is giving up. Check that the cluster is running at this address, and that no "
                        "other agent has this id."
                    )
                granted = registered.result()
                if self._publications and self._publishing is None:
                    self._publishing = asyncio.create_task(publish(self._link, self._publications, self._config.labels))
                    # A task that is already queued could otherwise record this agent's own types without their schemas.
                    await asyncio.wait({self._publishing}, timeout=PUBLISHING_S)
                await self._serve(granted, stopping)
        finally:
            if self._publishing is not None:
                await asyncio.wait({self._publishing}, timeout=CLOSE_S)
                self._publishing.cancel()
            if self._handlers is not None:
                await self._handlers.close()
            await self._dispatcher.close()
            unguard()
            stopping.cancel()
            await self._link.close()

    # ---- one registration -----------------------------------------------------------------------

    async def _register(self) -> Registered:
        if self._handlers is not None:
            await self._handlers.start()
        return await self._registration.register()

    async def _serve(self, granted: Registered, stopping: asyncio.Task[bool]) -> None:
        """Runs tasks until the registration ends, or until the agent has been stopped or has retired, and has drained."""
        self._unregistered.clear()
        self._lease.grant(granted.sent_at, granted.lease_ms)
        announce(f"connected to {self._link.server} and registered as {self._config.id}; task types: {self._task_types}")
        heartbeats = self._heartbeat_thread(granted)
        reporter = self._dispatcher.begin_registration(granted.machine_version, heartbeats.send_soon)
        heartbeats.start()
        try:
            await self._work(granted, reporter, stopping)
        finally:
            # The thread would otherwise keep renewing the lease. It is asked to stop first, because the wait can be cancelled.
            heartbeats.request_stop()
            try:
                await asyncio.to_thread(heartbeats.stop)
            finally:
                self._dispatcher.end_registration()
        if self._refusal is not None:
            raise self._refusal

    async def _work(self, granted: Registered, reporter: Reporter, stopping: asyncio.Task[bool]) -> None:
        listening = asyncio.create_task(self._listen(granted, reporter))
        unregistered = asyncio.create_task(self._unregistered.wait())
        warning = asyncio.create_task(self._registration.warn_if_cordoned())
        retiring = asyncio.create_task(self._departure.retire())
        try:
            await asyncio.wait({listening, unregistered, stopping, retiring}, return_when=asyncio.FIRST_COMPLETED)
            if listening.done() and (error := listening.exception()) is not None:
                log.error(
                    "the agent failed to handle an event from a server and will register again. Please report this bug.",
                    exc_info=error,
                )
            if stopping.done() and not self._unregistered.is_set():
                await self._departure.drain(
                    self._dispatcher.running, self._dispatcher.stop_functions, self._dispatcher.outlast_effects, unregistered
                )
            elif retiring.done() and not self._unregistered.is_set():
                retiring.result()
                await self._departure.leave_after_retiring(self._dispatcher.outlast_effects)
        except asyncio.CancelledError:
            if self._is_disrupted:
                # Report the function's outcome. Otherwise the task would be assigned again and disrupt the next agent too.
                await self._departure.wait_until_idle(DISRUPTED_S)
            raise
        finally:
            for task in (listening, unregistered, warning, retiring):
                task.cancel()
            await reporter.close()
            await asyncio.gather(listening, unregistered, warning, retiring, return_exceptions=True)

    def _heartbeat_thread(self, granted: Registered) -> HeartbeatThread:
        def call(function: Callable[..., None]) -> Callable[..., None]:
            return lambda *arguments: self._threadsafe(function, *arguments)

        return HeartbeatThread(
            parse_servers(self._config.servers),
            self._link.credentials,
            self._config.id,
            granted.agent_epoch,
            granted.heartbeat_ms,
            self._lease,
            proxies=self._link.proxies,
            pin=self._link.pin,
            on_reply=call(self._dispatcher.on_heartbeat),
            on_lost=call(self._on_lost),
            on_unregistered=call(self._on_unregistered),
            on_failure=call(self._on_heartbeat_failure),
        )

    async def _listen(self, granted: Registered, reporter: Reporter) -> None:
        """Receives assignments through event streams if they work, and by polling otherwise."""
        poll = PollChannel(self._link, self._config.id, granted.agent_epoch, self._dispatcher)
        stream = StreamChannel(self._link, self._config.id, granted.agent_epoch, self._dispatcher)
        while True:
            self._channel = reporter.channel = stream
            reporter.wake()
            failure = await stream.listen()
            if failure is StreamFailure.UNREGISTERED:
                return
            self._channel = reporter.channel = poll
            reporter.wake()
            if failure is StreamFailure.BUFFERED:
                log.warning(
                    "a proxy appears to buffer the event stream, so the agent is falling back to polling, which is "
                    "slower. Turn off response buffering in the proxy."
                )
                await poll.listen()
                return
            # A proxy does not forward the routes of streams. Poll for a while, and then try them again.
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(poll.listen(), POLLING_S)
                return

    def _on_disruption(self, culprit: Context) -> None:
        """Called when a function cancels every asyncio task. Abandons the other attempts, so that they do not fail."""
        self._is_disrupted = self._departure.is_draining = True
        self._dispatcher.abandon("another task function cancelled every asyncio task", but=culprit)

    def _on_unregistered(self, problem: ProblemError) -> None:
        if self._unregistered.is_set() or self._departure.has_left:
            return
        if problem.status in (401, 403):
            self._refusal = problem  # No server will accept this token, so `run` raises the error.
        log.warning("agent %s is no longer registered: %s", self._config.id, problem)
        self._unregistered.set()

    def _on_heartbeat_failure(self, server: str) -> None:
        """Switches away from a server that does not respond to heartbeats, because its event stream may be hanging too."""
        if self._link.server == server and len(self._link.servers) > 1 and self._channel is not None:
            self._link.next_server(server)
            self._channel.reopen()

    def _on_lost(self, keys: Sequence[Key]) -> None:
        """Abandons the attempts that a heartbeat response no longer lists as assigned to this agent.

        If the responding node merely had outdated state, the cluster sends the assignments again.
        """
        self._dispatcher.on_lost(keys)
        self._reopen_channel()

    def _reopen_channel(self) -> None:
        if self._channel is not None:
            self._channel.reopen()

    def _threadsafe(self, function: Callable[..., None], *arguments: Any) -> None:
        """Calls the function on the event loop, from any thread. Does nothing if the loop has been closed."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(function, *arguments)
