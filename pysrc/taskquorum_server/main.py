"""Runs a node process: the Rust threads, the event loop with the HTTP API, and the policy thread.

The process binds the HTTP port, opens and starts the native node, and serves requests. On SIGTERM it reports that it is not
ready, transfers leadership, stops accepting connections, ends waiting requests, finishes pending responses, flushes and exits
with code 0. A node that cannot continue exits with code 1. A node that was removed from the cluster exits with code 3 and should
not be restarted.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import resource
import shutil
import signal
import socket
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import msgspec
import uvloop

from taskquorum.common import logs
from taskquorum.common.process import age_s
from taskquorum.common.release import release
from taskquorum.common.tls import Certificate, Ends
from taskquorum.errors import ConfigError
from taskquorum_server import _native
from taskquorum_server._http import Limits, Server
from taskquorum_server.alerts.monitor import AlertMonitor
from taskquorum_server.assembly import Assembly
from taskquorum_server.auth.authenticator import configure_access
from taskquorum_server.backlog.capacity import TIGHT_BYTES
from taskquorum_server.features.blobs.service import BlobService
from taskquorum_server.features.cluster import peer_access, strangers
from taskquorum_server.http.disk import Disk, total_bytes_at
from taskquorum_server.http.problems import refuse
from taskquorum_server.http.tracing import Tracing, provider
from taskquorum_server.metrics.exporter import Metrics
from taskquorum_server.node.node import Node
from taskquorum_server.process import client_limits, file_limits, memory, private_data
from taskquorum_server.process.client_limits import REQUEST_CONNECTIONS, StreamLimits
from taskquorum_server.process.timers import RepeatingTimer
from taskquorum_server.scheduling.policy_thread import PolicyThread
from taskquorum_server.settings import reload, startup
from taskquorum_server.settings.cluster_demands import Demands
from taskquorum_server.settings.config import Address, Config

LOG = logging.getLogger("taskquorum.server")
CONSOLE = logging.getLogger("taskquorum.say")
"""Logger for messages to the operator who started the process. They are written regardless of the log level."""

HANDSHAKE_S: Final = 10.0
"""Timeout for the TLS handshake. The other connection limits only apply after the handshake."""
SWEEP_S: Final = 0.5
SWEEP_NEXT_S: Final = 0.005
"""Pause between two batches when many expired connections must be closed."""
BACKLOG: Final = 4096
AIRPLAY_PORT: Final = 5000
FINISH_S: Final = 5.0
"""Time allowed for pending responses after SIGTERM."""
STOP_MS: Final = 10_000
NOT_READY_WARNING_S: Final = 5.0
"""If there is no leader this long after startup, the process logs the reason."""
REMOVED_CODE: Final = 3
"""Exit code of a node that was removed from the cluster. A supervisor should not restart it."""
SWITCH_INTERVAL_S: Final = 5e-4
"""Python's thread switch interval. It limits how long the policy thread can keep the GIL from the event loop."""


def serve(config: Config) -> int:
    """Runs one node until SIGTERM or SIGINT and returns the exit code. Raises ConfigError if the configuration is unusable."""
    level = os.environ.get("TASKQUORUM_LOG", "INFO")
    logs.set_up(level, config.log_format, node_id=config.node_id)
    _native.log_as_node(level, config.node_id if config.log_format == "json" else None)
    private_data.keep_private(config.data_dir)
    certificates = startup.ends(config)
    startup.log_settings(config, os.environ, certificates)
    demands = startup.checked_demands(config)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    certificate = None
    if config.tls_cert is not None and config.tls_key is not None:
        certificate = Certificate(config.tls_cert, config.tls_key)
    config, limits, streams = _fit_file_limit(config, file_limits.raise_limit())
    limit_bytes = memory.Limit(config.memory_bytes).read()
    config = replace(config, node={**memory.store_buffers(limit_bytes), **config.node})
    if limit_bytes < TIGHT_BYTES:
        _native.free_memory_at_once(True)
    tracing = Tracing()
    if config.otlp_endpoint:
        tracing.start(provider(config.otlp_endpoint, config.node_id))
    listener = _bind(config.http)
    try:
        http = _advertised_address(config, listener)
        native = _native.Node(config.to_native(http, demands, total_bytes_at(config.data_dir)))
    except _native.NativeError as error:
        listener.close()
        raise ConfigError(f"{error}{_port_advice(config.raft, str(error))}") from error
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(
            _Process(config, native, listener, http, certificate, certificates, tracing, limits, streams).run(demands)
        )


def _port_advice(raft: Address, error: str) -> str:
    """Returns advice to append to `error` if it means that the Raft port is in use, and "" otherwise."""
    if os.strerror(errno.EADDRINUSE) not in error:
        return ""
    advice = ". Choose another port with --raft or RAFT_PORT"
    if raft.port == AIRPLAY_PORT:
        advice += f". On macOS, AirPlay Receiver uses port {AIRPLAY_PORT} unless it is turned off in the system settings"
    return advice


def _fit_file_limit(config: Config, files_max: int) -> tuple[Config, Limits, StreamLimits]:
    """Limits the database's open files and the client connections so that they stay within `files_max` file descriptors.

    Returns the adjusted configuration, and the limits on connections and streams. Settings of the wrong type are left alone here,
    because opening the node rejects them with a better message.
    """
    names = ("connections_max", "connections_per_address_max", "idle_connection_s")
    if not all(isinstance(config.node.get(name, 0), int) for name in names):
        return config, Limits(), StreamLimits()
    connections_wanted = config.node.get("connections_max", config.streams_max + REQUEST_CONNECTIONS)
    descriptors, tables = file_limits.allocate(files_max, files_max)
    connections = client_limits.fit_connections(connections_wanted, descriptors, config.streams_max)
    if "connections_max" in config.node:  # The operator's number takes precedence over the reserve for relays.
        connections = min(connections_wanted, descriptors)
    if connections < config.node.get("connections_max", REQUEST_CONNECTIONS):
        CONSOLE.warning(
            "%s: client connections limited to %d instead of %d, because the process may open only %d files. Raise the "
                "limit with ulimit -n or LimitNOFILE.",
            config.node_id, connections, connections_wanted, files_max,
        )  # fmt: skip
    streams = client_limits.fit_streams(config.streams_max, config.tenant_streams_max, connections, descriptors)
    per_address = config.node.get("connections_per_address_max", client_limits.default_per_address(connections, streams.node))
    _warn_about_streams(config, streams, per_address)
    idle_s = config.node.get("idle_connection_s", client_limits.IDLE_CONNECTION_S)
    fitted = replace(config, node={"open_files_max": tables, **config.node})
    return fitted, Limits(connections_max=connections, connections_per_address_max=per_address, idle_s=idle_s), streams


def _warn_about_streams(config: Config, streams: StreamLimits, per_address: int) -> None:
    if streams.tenant < config.tenant_streams_max:
        LOG.warning(
            "a tenant can open %d output streams instead of %d. To allow more, raise streams_max, connections_max or the "
            "limit on open files.",
            streams.tenant,
            config.tenant_streams_max,
        )
    if per_address <= streams.node:
        LOG.warning(
            "output streams can use all %d connections of a proxy or of another node, and block its other requests. Raise "
            "connections_per_address_max above %d, or lower streams_max.",
            per_address,
            streams.node,
        )


def _bind(address: Address) -> socket.socket:
    """Returns a listening socket. Raises ConfigError if the address is not available.

    `[::]` also accepts IPv4 connections, and falls back to IPv4 on a system without IPv6.
    """
    try:
        family, kind, protocol, _, target = socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        listener = socket.socket(family, kind, protocol)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if address.host == "::":
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.bind(target)
        listener.listen(BACKLOG)
    except OSError as error:
        if address.host == "::" and error.errno in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            return _bind(Address("0.0.0.0", address.port))
        raise ConfigError(
            f"--http: cannot listen on {address}: {error.strerror or error}. Choose another address or port."
        ) from error
    listener.setblocking(False)
    return listener


def _advertised_address(config: Config, listener: socket.socket) -> str:
    """Returns the HTTP address to advertise, with the port that was actually bound.

    A wildcard host is replaced by the host of this node's Raft address. The machine's name is only a fallback, because the name
    of a pod or container may not resolve elsewhere.
    """
    host, port = config.http.host, listener.getsockname()[1]
    if host in ("0.0.0.0", "::"):
        host = config.raft_advertise.rpartition(":")[0].strip("[]") or socket.gethostname()
    return str(Address(host, port))


class _Process:
    """Starts, runs and shuts down the parts of a node that live on the event loop."""

    def __init__(
        self,
        config: Config,
        native: _native.Node,
        listener: socket.socket,
        http: str,
        certificate: Certificate | None,
        certificates: Ends,
        tracing: Tracing,
        limits: Limits,
        stream_limits: StreamLimits,
    ) -> None:
        self._config = config
        self._tracing = tracing
        self._native = native
        self._listener = listener
        self._http = http
        self._certificate = certificate
        self._certificates = certificates
        self._limits = limits
        self._stream_limits = stream_limits
        self._stop = asyncio.Event()
        self._announced = False
        self._start_s: float | None = None
        self._failure: str | None = None

    async def run(self, demands: Demands | None) -> int:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        node = Node(self._native, loop)
        node.on_stopped = self._on_stopped
        node.on_leader_known = self._announce_ready
        metrics = Metrics(self._native)
        config = self._config
        access = configure_access(config, self._native.document)
        parts = Assembly(
            node,
            loop,
            metrics,
            access,
            Disk(config.data_dir),
            self._tracing,
            config.alerts,
            config.allow_skip_time,
            self._stream_limits,
            config.memory_bytes,
        )
        app = parts.app
        alerts = parts.alerts
        alerts.certificates = self._certificates
        alerts.expected = tuple(config.cluster)
        alerts.export(app.router.routes)
        metrics.process = lambda: {
            "start_seconds": self._start_s,
            "election_failures": node.elections.failed,
            "disk_free_bytes": shutil.disk_usage(self._config.data_dir).free,
            "disk_size_bytes": shutil.disk_usage(self._config.data_dir).total,
            "memory_used_bytes": parts.capacity.read().used,
            "memory_limit_bytes": parts.capacity.read().limit,
            "backlog_bytes": parts.capacity.read().backlog,
            "backlog_capacity_bytes": parts.capacity.read().own_capacity,
            "open_files": file_limits.open_files(),
            "open_files_max": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            "http_connections_max": self._limits.connections_max,
            **{f"blobs_{name}": value for name, value in msgspec.structs.asdict(parts.blobs.totals()).items()},
        }
        delivery = self._start_webhook(alerts)
        server = Server(app.admit, app.dispatch, refuse, time.monotonic, self._limits)
        metrics.server = server
        parts.waiting_requests.list = server.waiting_requests
        alerts.files = lambda: (file_limits.open_files(), resource.getrlimit(resource.RLIMIT_NOFILE)[0])
        alerts.connections = lambda: (server.open_connections, self._limits.connections_max)
        try:
            self._native.start()
        except _native.NativeError as error:
            CONSOLE.error("%s: %s", self._config.node_id, error)
            return 1
        peers = peer_access.PeerAccess(node, config, demands, self._on_stopped)
        peers.check()
        if self._failure is not None:
            CONSOLE.error("%s: %s", config.node_id, self._failure)
            await loop.run_in_executor(None, self._native.stop, STOP_MS)
            return 1
        alerts.access_gap = lambda: peers.gap
        parts.periodic.append((peer_access.CHECK_S, peers.check))
        parts.periodic.append((strangers.CHECK_S, lambda: strangers.check(node, config.cluster)))
        parts.blobs.started = BlobService(node, self._native.blobs(), self._config.data_dir, self._config.blob_bucket)
        loop.add_reader(self._native.notify_fd(), node.on_notify)
        policy = PolicyThread(self._native, node, loop, parts.policy, metrics, alerts, small=self._config.small)
        policy.start()
        tls = None if self._certificate is None else self._certificate.context
        listening = await loop.create_server(
            server.protocol,
            sock=self._listener,
            backlog=BACKLOG,
            ssl=tls,
            ssl_handshake_timeout=None if tls is None else HANDSHAKE_S,
        )
        refreshers = reload.refreshers(
            config, access.authenticator, self._native, self._certificate, self._certificates, peers.set_secrets
        )
        reloader = reload.Reloader(loop, refreshers)
        reloader.start()
        alerts.reload_failures = reloader.failing
        timers = [_sweeping_timer(loop, server), *(RepeatingTimer(loop, seconds, job) for seconds, job in parts.periodic)]
        for timer in timers:
            timer.start()
        waiting = loop.call_later(NOT_READY_WARNING_S, self._warn_not_ready)
        await self._stop.wait()
        waiting.cancel()
        self._native.close()
        listening.close()
        parts.stop()
        server.drain()
        code = await self._shut_down(server, policy)
        parts.blobs.service.stop()
        reloader.stop()
        for timer in timers:
            timer.stop()
        if delivery is not None:
            delivery.cancel()
        server.abort()
        loop.remove_reader(self._native.notify_fd())
        return code

    def _start_webhook(self, alerts: AlertMonitor) -> asyncio.Task[None] | None:
        """Starts the alert webhook if one is configured. Its HTTP client is slow to import, so it is only imported here."""
        if not self._config.alert_webhook:
            return None
        from taskquorum_server.alerts.webhook import Webhook

        webhook = Webhook(self._config.alert_webhook, self._config.alert_secret, self._config.node_id)
        alerts.notify = webhook.notify
        return asyncio.create_task(webhook.run())

    def _warn_not_ready(self) -> None:
        if not self._announced:
            status = msgspec.json.decode(self._native.status())
            reason = status.get("waiting") or "no leader"
            CONSOLE.warning("%s is not ready: %s", self._config.node_id, reason)

    def _announce_ready(self) -> None:
        """Prints the ready line the first time that a leader is known."""
        if self._announced:
            return
        self._announced = True
        self._start_s = age_s()
        shown = {"node_id": self._config.node_id, "http": self._http, "raft": self._native.raft_address, "version": release()}
        if self._config.ready_as_json:
            print(msgspec.json.encode({"ready": True, **shown}).decode(), flush=True)
        else:
            line = f"taskquorum {shown['node_id']} ready http={shown['http']} raft={shown['raft']}"
            print(line, flush=True)

    def _on_stopped(self, detail: str) -> None:
        self._failure = detail
        self._stop.set()

    async def _shut_down(self, server: Server, policy: PolicyThread) -> int:
        """Finishes pending responses, then stops the native node, which flushes its state."""
        loop = asyncio.get_running_loop()
        if self._failure is not None:
            CONSOLE.error("%s: %s", self._config.node_id, self._failure)
        await _wait_until(loop, lambda: server.busy_connections == 0, FINISH_S)
        policy.stop()
        removed = bool(msgspec.json.decode(self._native.status()).get("removed"))
        stopped = await loop.run_in_executor(None, self._native.stop, STOP_MS)
        await loop.run_in_executor(None, policy.join, 2.0)
        if not stopped:
            CONSOLE.error(
                "%s: native threads did not stop within %d s, exiting without them", self._config.node_id, STOP_MS // 1000
            )
            # A normal exit would wait for the stuck threads. No data is lost, because every acknowledged write is in the log.
            os._exit(REMOVED_CODE if removed else 1)
        if removed:
            return REMOVED_CODE
        return 0 if stopped and self._failure is None else 1


def _sweeping_timer(loop: asyncio.AbstractEventLoop, server: Server) -> RepeatingTimer:
    """Returns the timer that closes expired connections."""

    def sweep() -> None:
        has_more = server.sweep()
        if has_more:
            timer.run_in(SWEEP_NEXT_S)

    timer = RepeatingTimer(loop, SWEEP_S, sweep)
    return timer


async def _wait_until(loop: asyncio.AbstractEventLoop, condition: Callable[[], bool], seconds: float) -> None:
    """Returns when the condition holds or the time has passed."""
    deadline = loop.time() + seconds
    while not condition() and loop.time() < deadline:
        await asyncio.sleep(0.01)
