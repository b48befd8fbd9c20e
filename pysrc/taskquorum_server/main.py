"""One node as a process: Rust threads, the event loop with the HTTP API, and the leader's policy thread.

Order of life: bind HTTP → open the node → start it → serve → SIGTERM: not ready, stop accepting, end
what waits, hand leadership over, finish answers, flush, exit 0. A node that cannot go on exits 1; one that the cluster has
removed exits 3, and starting it again is of no use.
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
from taskquorum_server import (
    _native,
    file_limits,
    reload,
    startup,
)
from taskquorum_server._http import Limits, Server
from taskquorum_server.alerts.monitor import CHECK_S, AlertMonitor
from taskquorum_server.app import App
from taskquorum_server.auth.authenticator import FRESH_S, configure_access
from taskquorum_server.config import Address, Config
from taskquorum_server.features.agents.heartbeats import CONNECTED_S
from taskquorum_server.features.blobs.service import BlobService
from taskquorum_server.http import damaged_node
from taskquorum_server.http.disk import Disk
from taskquorum_server.http.problems import refuse
from taskquorum_server.http.tracing import Tracing, provider
from taskquorum_server.metrics import Metrics
from taskquorum_server.node.node import Node
from taskquorum_server.policy_thread import PolicyThread
from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.server")
CONSOLE = logging.getLogger("taskquorum.say")
"""Messages for the operator who started the process: written at every log level."""

CLIENTS: Final = {"connections_max": 10_000, "connections_per_address_max": 2_500, "idle_connection_s": 75}
"""Limits for clients by default; the table `[node]` of the configuration overrides them. Idle connections are kept for longer
than the minute for which load balancers usually keep theirs."""
HANDSHAKE_S: Final = 10.0
"""For the TLS handshake: the connection counts, and has the other limits, only afterwards."""
SWEEP_S: Final = 0.5
SWEEP_NEXT_S: Final = 0.005
"""Pause between two portions of expired connections."""
BACKLOG: Final = 4096
FINISH_S: Final = 5.0
"""After SIGTERM, how long pending responses may take."""
STOP_MS: Final = 10_000
NOT_READY_WARNING_S: Final = 5.0
"""Without a leader for so long after the start, the process logs what it waits for."""
REMOVED_CODE: Final = 3
"""Exit code of a node that the cluster has removed: a supervisor need not start it again."""
SWITCH_INTERVAL_S: Final = 5e-4
"""The policy thread must not hold the loop for longer."""


def serve(config: Config) -> int:
    """Runs one node until SIGTERM or SIGINT; returns the exit code. Raises ConfigError for what cannot be used."""
    level = os.environ.get("TASKQUORUM_LOG", "INFO")
    logs.set_up(level, config.log_format, node_id=config.node_id)
    _native.log_as_node(level, config.node_id if config.log_format == "json" else None)
    certificates = startup.ends(config)
    startup.log_settings(config, os.environ, certificates)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    certificate = None
    if config.tls_cert is not None and config.tls_key is not None:
        certificate = Certificate(config.tls_cert, config.tls_key)
    config, limits = _fit_file_limit(config, file_limits.raise_limit())
    tracing = Tracing(provider(config.otlp_endpoint, config.node_id)) if config.otlp_endpoint else None
    listener = _bind(config.http)
    try:
        http = _advertised_address(config, listener)
        native = _native.Node(config.to_native(http))
    except _native.NativeError as error:
        listener.close()
        raise ConfigError(str(error)) from error
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(_Process(config, native, listener, http, certificate, certificates, tracing, limits).run())


def _fit_file_limit(config: Config, files_max: int) -> tuple[Config, Limits]:
    """The configuration with as many open tables as `files_max` files allow, and the limits for clients.

    Values of a wrong type are refused by name where the node is opened.
    """
    connections_wanted, per_address, idle_s = (config.node.get(name, usual) for name, usual in CLIENTS.items())
    if not all(isinstance(number, int) for number in (connections_wanted, per_address, idle_s)):
        return config, Limits()
    connections, tables = file_limits.allocate(files_max, connections_wanted)
    if connections < connections_wanted:
        CONSOLE.warning(
            "%s: client connections limited to %d, not %d: the process may open only %d files (ulimit -n, LimitNOFILE)",
            config.node_id, connections, connections_wanted, files_max,
        )  # fmt: skip
    fitted = replace(config, node={"open_files_max": tables, **config.node})
    return fitted, Limits(connections_max=connections, connections_per_address_max=per_address, idle_s=idle_s)


def _bind(address: Address) -> socket.socket:
    """A listening socket; `[::]` accepts IPv4 as well, and is IPv4 alone on a system without IPv6. Raises ConfigError when the
    address is not available."""
    try:
        family, kind, protocol, _, target = socket.getaddrinfo(
            address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        listener = socket.socket(family, kind, protocol)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(target)
        listener.listen(BACKLOG)
    except OSError as error:
        if address.host == "::" and error.errno in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            return _bind(Address("0.0.0.0", address.port))
        raise ConfigError(f"--http: cannot listen on {address}: {error.strerror or error}") from error
    listener.setblocking(False)
    return listener


def _advertised_address(config: Config, listener: socket.socket) -> str:
    """The bound address with the real port; a wildcard is replaced by the host in the Raft address of this node, else by this
    machine's name.

    The name of a pod or container may not resolve elsewhere.
    """
    host, port = config.http.host, listener.getsockname()[1]
    if host in ("0.0.0.0", "::"):
        host = config.raft_advertise.rpartition(":")[0].strip("[]") or socket.gethostname()
    return str(Address(host, port))


class _Process:
    """The event loop's side of one node."""

    def __init__(
        self,
        config: Config,
        native: _native.Node,
        listener: socket.socket,
        http: str,
        certificate: Certificate | None,
        certificates: Ends,
        tracing: Tracing | None,
        limits: Limits,
    ) -> None:
        self._config = config
        self._tracing = tracing
        self._native = native
        self._listener = listener
        self._http = http
        self._certificate = certificate
        self._certificates = certificates
        self._limits = limits
        self._stop = asyncio.Event()
        self._announced = False
        self._start_s: float | None = None
        self._failure: str | None = None

    async def run(self) -> int:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        node = Node(self._native, loop)
        node.on_stopped = self._on_stopped
        node.on_leader_known = self._announce_ready
        metrics = Metrics(self._native)
        services = Services(node, loop, metrics)
        app = App(services, self._config.allow_skip_time)
        disk = Disk(self._config.data_dir)
        services.disk_full = disk.full
        configure_access(services, self._config)
        services.alerts = AlertMonitor(services, self._config.alerts)
        services.alerts.disk_free, services.alerts.certificates = disk.free_share, self._certificates
        services.alerts.expected = tuple(self._config.cluster)
        services.alerts.export(metrics)
        metrics.process = lambda: {
            "start_seconds": self._start_s,
            "election_failures": node.elections.failed,
            "disk_free_bytes": shutil.disk_usage(self._config.data_dir).free,
            "disk_size_bytes": shutil.disk_usage(self._config.data_dir).total,
            "open_files": file_limits.open_files(),
            "open_files_max": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            "http_connections_max": self._limits.connections_max,
            **{f"blobs_{name}": value for name, value in msgspec.structs.asdict(services.blob_totals()).items()},
        }
        delivery = self._start_webhook(services)
        services.tracing = self._tracing
        server = Server(app.admit, app.dispatch, refuse, time.monotonic, self._limits)
        metrics.server = server
        services.alerts.files = lambda: (file_limits.open_files(), resource.getrlimit(resource.RLIMIT_NOFILE)[0])
        services.alerts.connections = lambda: (server.open_connections, self._limits.connections_max)
        try:
            self._native.start()
        except _native.NativeError as error:
            CONSOLE.error("%s: %s", self._config.node_id, error)
            return 1
        services.started_blobs = BlobService(node, self._native.blobs(), self._config.data_dir, self._config.blob_bucket)
        loop.add_reader(self._native.notify_fd(), node.on_notify)
        policy = PolicyThread(self._native, services, self._on_policy_failed, self._config.small)
        policy.start()
        tls = None if self._certificate is None else self._certificate.context
        listening = await loop.create_server(
            server.protocol,
            sock=self._listener,
            backlog=BACKLOG,
            ssl=tls,
            ssl_handshake_timeout=None if tls is None else HANDSHAKE_S,
        )
        periodic = [
            _repeat(loop, SWEEP_S, server.sweep),
            _repeat(loop, SWEEP_S, lambda: damaged_node.sweep(services)),
            _repeat(loop, FRESH_S, services.authenticator.sweep) if services.authenticator is not None else _no_op,
            _repeat(loop, CHECK_S, services.alerts.check),
            reload.poll_files(loop, reload.refreshers(self._config, services, self._native, self._certificate)),
            _repeat(loop, CONNECTED_S, services.heartbeats.report_connected),
        ]
        waiting = loop.call_later(NOT_READY_WARNING_S, self._warn_not_ready)
        await self._stop.wait()
        waiting.cancel()
        services.stopping = True
        listening.close()
        services.stop()
        server.drain()
        code = await self._shut_down(server, policy)
        services.blobs.stop()
        for stop in periodic:
            stop()
        if delivery is not None:
            delivery.cancel()
        server.abort()
        loop.remove_reader(self._native.notify_fd())
        return code

    def _start_webhook(self, services: Services) -> asyncio.Task[None] | None:
        """Starts notifying the webhook, if one is configured; its client is imported only then, as it loads slowly."""
        if not self._config.alert_webhook:
            return None
        from taskquorum_server.alerts.webhook import Webhook

        webhook = Webhook(self._config.alert_webhook, self._config.alert_secret, self._config.node_id)
        services.alerts.notify = webhook.notify
        return asyncio.create_task(webhook.run())

    def _warn_not_ready(self) -> None:
        if not self._announced:
            status = msgspec.json.decode(self._native.status())
            reason = status.get("waiting") or "no leader"
            CONSOLE.warning("%s is not ready: %s", self._config.node_id, reason)

    def _announce_ready(self) -> None:
        """Once, with the first leader that is known."""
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

    def _on_policy_failed(self) -> None:
        self._failure = "policy thread failed, stopping the node"
        os.kill(os.getpid(), signal.SIGTERM)

    async def _shut_down(self, server: Server, policy: PolicyThread) -> int:
        """Finishes pending responses, then stops the native node, which transfers leadership and flushes."""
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
            # An orderly exit would wait for them. Nothing is lost: what was acknowledged is in the log.
            os._exit(REMOVED_CODE if removed else 1)
        if removed:
            return REMOVED_CODE
        return 0 if stopped and self._failure is None else 1


def _no_op() -> None:
    """Ends what was not begun."""


def _repeat(loop: asyncio.AbstractEventLoop, seconds: float, function: Callable[[], bool | None]) -> Callable[[], None]:
    """Calls a function again and again, and soon if it returns true; returns what ends that."""
    handle: asyncio.TimerHandle

    def run() -> None:
        nonlocal handle
        handle = loop.call_later(SWEEP_NEXT_S if function() else seconds, run)

    handle = loop.call_later(seconds, run)
    return lambda: handle.cancel()


async def _wait_until(loop: asyncio.AbstractEventLoop, condition: Callable[[], bool], seconds: float) -> None:
    """Returns when the condition holds or the time has passed."""
    deadline = loop.time() + seconds
    while not condition() and loop.time() < deadline:
        await asyncio.sleep(0.01)
