"""The systems that are compared: how to find their versions, and how to start their servers on loopback."""

from __future__ import annotations

import contextlib
import re
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Final, NamedTuple

from bench.cluster import WarmCluster
from tests.support.checkout import describe_commit
from tests.support.cluster import disk_directory
from tests.support.ports import held_ports
from tests.support.postgres import Postgres, programs
from tests.support.process import Process
from tests.support.waiting import until

NATS_VERSION_MIN: Final = (2, 11)
"""Older servers either ignore `sync_interval: always` or cannot move a leader to a chosen server."""
FLUSH_EVERY_S: Final = 30.0
"""The default of the nodes' `flush_dirty_ms`."""
POSTGRES_SETTINGS: Final = ("synchronous_standby_names=ANY 1 (*)", "autovacuum_naptime=1", "jit=off", "random_page_cost=1.1")


class MissingError(Exception):
    """A system cannot be measured on this machine. The message says what to install."""


class Servers(NamedTuple):
    address: str
    pids: list[int]


@dataclass(frozen=True)
class System:
    name: str
    module: str
    """The module of this package that has the client and the worker."""
    versions: Callable[[], str]
    """Describes the installed servers and clients, or raises MissingError."""
    start: Callable[[float], AbstractContextManager[Servers]]
    """Starts the servers for a run of the given number of seconds."""
    stored_factor: int = 1
    fill_s_max: float = 600.0
    """How long to run tasks, at most, until the system holds enough of them to start deleting."""


@contextlib.contextmanager
def _nodes(seconds: float) -> Iterator[Servers]:
    # A run that is shorter than a minute flushes more often, so that it still contains the cost of flushing.
    cluster = WarmCluster(3, settings=f"[node]\nflush_dirty_ms = {max(100, round(1000 * min(FLUSH_EVERY_S, seconds / 2)))}\n")
    with cluster:
        # The client of NATS also talks to the server that leads.
        leader = cluster.leader()
        urls = [leader.url, *(node.url for node in cluster.alive if node is not leader)]
        yield Servers(",".join(urls), [node.pid for node in cluster.alive])


@contextlib.contextmanager
def _nats(_: float) -> Iterator[Servers]:
    with _directory() as directory, held_ports(6) as ports, contextlib.ExitStack() as running:
        routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in ports[3:])
        servers = []
        for at in range(3):
            name = f"nats-{at + 1}"
            (directory / f"{name}.conf").write_text(
                f'server_name: {name}\nlisten: "127.0.0.1:{ports[at]}"\n'
                f'jetstream {{ store_dir: "{directory / name}", sync_interval: always }}\n'
                f'cluster {{ name: bench, listen: "127.0.0.1:{ports[3 + at]}", routes: [{routes}] }}\n'
            )
            command = ["nats-server", "--config", str(directory / f"{name}.conf")]
            servers.append(running.enter_context(Process(command, directory / f"{name}.log")))
        until(lambda: all(map(_listens, ports)), "the NATS servers listen")
        yield Servers(f"nats://127.0.0.1:{ports[0]}", [server.pid for server in servers])


@contextlib.contextmanager
def _postgres(_: float) -> Iterator[Servers]:
    with Postgres(POSTGRES_SETTINGS) as primary, Postgres(primary=primary) as first, Postgres(primary=primary) as second:
        yield Servers(primary.dsn, [primary.pid, first.pid, second.pid])


@contextlib.contextmanager
def _redis(_: float) -> Iterator[Servers]:
    with _directory() as directory, held_ports(1) as [port]:
        command = [_program("redis-server", "valkey-server"), "--port", str(port), "--bind", "127.0.0.1"]
        command += ["--dir", str(directory), "--appendonly", "yes", "--appendfsync", "always", "--save", ""]
        with Process(command, directory / "redis.log") as server:
            until(lambda: _listens(port), "Redis listens")
            yield Servers(f"redis://127.0.0.1:{port}", [server.pid])


@contextlib.contextmanager
def _directory() -> Iterator[Path]:
    directory = disk_directory("taskquorum-bench-")
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _listens(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False


def _own_version() -> str:
    return f"commit {describe_commit('--dirty') or 'unknown'}"


def _nats_versions() -> str:
    version = _version_of(_program("nats-server"))
    if tuple(map(int, version.split("."))) < NATS_VERSION_MIN:
        raise MissingError(f"nats-server {version} is too old. Put {'.'.join(map(str, NATS_VERSION_MIN))} or newer on the PATH.")
    return f"nats-server {version}, {_package('nats-py')}"


def _postgres_versions() -> str:
    if (found := programs()) is None:
        raise MissingError("PostgreSQL is not in /usr/lib/postgresql. Install Debian's package postgresql.")
    return f"PostgreSQL {_version_of(str(found / 'postgres'))}, {_package('pgqueuer')}, {_package('asyncpg')}"


def _redis_versions() -> str:
    server = _program("redis-server", "valkey-server")
    return f"{Path(server).name} {_version_of(server)}, {_package('celery')}, {_package('redis')}"


def _program(*names: str) -> str:
    for name in names:
        if path := shutil.which(name):
            return path
    raise MissingError(f"{' or '.join(names)} is not on the PATH.")


def _version_of(program: str) -> str:
    printed = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    if (found := re.search(r"\d+(\.\d+)+", printed)) is None:
        raise MissingError(f"`{program} --version` printed no version: {printed!r}")
    return found[0]


def _package(name: str) -> str:
    try:
        return f"{name} {metadata.version(name)}"
    except metadata.PackageNotFoundError:
        raise MissingError(f"{name} is not installed. Run `pip install -r tools/requirements/peers.txt`.") from None


SYSTEMS: Final = {
    system.name: system
    for system in (
        System("taskquorum", "on_taskquorum", _own_version, _nodes),
        System("nats", "on_nats", _nats_versions, _nats),
        System("tenfold", "on_taskquorum", _own_version, _nodes, stored_factor=10),
        System("pgqueuer", "on_pgqueuer", _postgres_versions, _postgres),
        System("celery", "on_celery", _redis_versions, _redis, fill_s_max=5.0),
    )
}
