"""Measures keys, watches and locks on three local nodes: `python -m bench.shared [NAME ...]`.

`MEASURES` lists the available measurements. The exit code is 1 if a result exceeds its limit in `LIMITS`.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import select
import socket
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import orjson
import uvloop

from bench.cluster import WarmCluster
from bench.histogram import Histogram
from tests.support.cluster import Cluster, Node
from tests.support.wire import Connection

Figures = dict[str, float]
Measure = Callable[[Cluster], Figures]

LIMITS: Final = {"put_p99_over_submit_p99": 1.2, "range_1000_keys_p50_ms": 5.0, "watch_p99_ms": 20.0, "handover_p50_ms": 3.0}

WRITERS = 8
WRITES = 12_000
BLOCK = 500
"""Number of consecutive writes of one kind. Alternating between puts and submits exposes both to the same conditions."""
RANGE_KEYS = 1_000
RANGES = 300
WATCHERS = 1_000
CHANGES = 200
HANDOVERS = 2_000
LOCK_TTL_MS = 60_000
LOCK_WAIT_MS = 30_000


async def _timed(call: Callable[[], Awaitable[tuple[int, bytes]]], into: Histogram) -> None:
    began = time.perf_counter()
    status, raw = await call()
    if status not in (200, 201, 202):
        raise RuntimeError(f"{status} {raw.decode()}")
    into.record(time.perf_counter() - began)


async def _writes(node: Node) -> tuple[Histogram, Histogram]:
    """Returns the latencies of puts and of submits, which the same clients send alternately."""
    puts, submits = Histogram(), Histogram()

    async def writer(number: int) -> None:
        connection = Connection(node.host, node.http_port)
        for block in range(WRITES // WRITERS // BLOCK * 2):
            for at in range(BLOCK):
                if block % 2:
                    path, body = f"/state/bench/{number}/{at % 100}", {"value": {"text": "x" * 100, "at": at}}
                    await _timed(partial(connection.call, "PUT", path, body), puts)
                else:
                    task = {"task_type": "nobody", "task_data": {"text": "x" * 100, "at": at}}
                    await _timed(partial(connection.call, "POST", "/tasks/distributed", task), submits)
        connection.close()

    await asyncio.gather(*(writer(number) for number in range(WRITERS)))
    return puts, submits


def writes(cluster: Cluster) -> Figures:
    """Compares the latency of a key put with that of a task submit. Eight clients send 100-byte values to the leader."""
    puts, submits = uvloop.run(_writes(cluster.leader()))
    put, submit = puts.quantile_ms(0.99) or 0.0, submits.quantile_ms(0.99) or 1.0
    return {"put_p99_ms": put, "submit_p99_ms": submit, "put_p99_over_submit_p99": round(put / submit, 3)}


async def _ranges(node: Node) -> tuple[Histogram, Histogram]:
    connection = Connection(node.host, node.http_port)
    then = 0
    for at in range(RANGE_KEYS):
        _, raw = await connection.call("PUT", f"/state/range/{at:05}", {"value": {"text": "x" * 100, "at": at}})
        then = orjson.loads(raw)["revision"]
    for at in range(RANGE_KEYS):
        await connection.call("PUT", f"/state/range/{at:05}", {"value": at})
    now, past = Histogram(), Histogram()
    for _ in range(RANGES):
        await _timed(lambda: connection.call("GET", f"/state?prefix=range/&limit={RANGE_KEYS}"), now)
        await _timed(lambda: connection.call("GET", f"/state?prefix=range/&limit={RANGE_KEYS}&revision={then}"), past)
    connection.close()
    return now, past


def ranges(cluster: Cluster) -> Figures:
    """Measures a linearizable range read of 1,000 keys, at the current revision and before all the keys were overwritten."""
    now, past = uvloop.run(_ranges(cluster.leader()))
    return {
        "range_1000_keys_p50_ms": now.quantile_ms(0.5) or 0.0,
        "range_1000_keys_p99_ms": now.quantile_ms(0.99) or 0.0,
        "past_range_1000_keys_p50_ms": past.quantile_ms(0.5) or 0.0,
    }


def _watcher(node: Node) -> socket.socket:
    """Opens a watch on one prefix, and returns the socket after reading the headers and the first comment."""
    client = socket.create_connection((node.host, node.http_port))
    client.sendall(b"GET /api/v1/watch?kinds=kv&prefix=watched/ HTTP/1.1\r\nHost: x\r\n\r\n")
    seen = b""
    while b": taskquorum" not in seen:
        seen += client.recv(4096)
    client.setblocking(False)
    return client


def watchers(cluster: Cluster) -> Figures:
    """Measures the time from sending a put until each of 1,000 watchers on one node receives the change."""
    node = cluster.leader()
    clients = {client.fileno(): client for client in (_watcher(node) for _ in range(WATCHERS))}
    poll = select.epoll()
    for number in clients:
        poll.register(number, select.EPOLLIN)
    writer = socket.create_connection((node.host, node.http_port))
    writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    latencies, last = Histogram(), Histogram()
    for change in range(CHANGES):
        body = b'{"value":%d}' % change
        head = (
            b"PUT /api/v1/state/watched/one HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n"
        )
        waiting = set(clients)
        began = time.perf_counter()
        writer.sendall(head % len(body) + body)
        while waiting:
            ready = poll.poll(10)
            if not ready:
                raise TimeoutError(f"{len(waiting)} watchers did not receive change {change} within 10 s")
            for number, _ in ready:
                if b'"events"' in clients[number].recv(65_536):
                    latencies.record(time.perf_counter() - began)
                    waiting.discard(number)
        last.record(time.perf_counter() - began)
        writer.recv(4096)
    for client in (*clients.values(), writer):
        client.close()
    return {
        "watch_p50_ms": latencies.quantile_ms(0.5) or 0.0,
        "watch_p99_ms": latencies.quantile_ms(0.99) or 0.0,
        "watch_all_told_p50_ms": last.quantile_ms(0.5) or 0.0,
    }


async def _handovers(cluster: Cluster) -> Histogram:
    nodes = list(cluster.nodes.values())
    asking = [Connection(node.host, node.http_port) for node in nodes]
    # Each client needs a second connection, because its first one is busy while it waits for the lock.
    speaking = [Connection(node.host, node.http_port) for node in nodes]

    async def acquire(client: int) -> int:
        body = {"owner": f"client-{client}", "ttl_ms": LOCK_TTL_MS, "wait_ms": LOCK_WAIT_MS}
        status, raw = await asking[client].call("POST", "/locks/bench/acquire", body)
        assert status == 200, raw
        return int(orjson.loads(raw)["token"])

    async def queued(client: int) -> None:
        while not orjson.loads((await speaking[client].call("GET", "/locks/bench"))[1])["queue"]:
            pass

    handed = Histogram()
    token = await acquire(0)
    for turn in range(HANDOVERS):
        holder, following = turn % len(nodes), (turn + 1) % len(nodes)
        granted = asyncio.create_task(acquire(following))
        await queued(following)
        began = time.perf_counter()
        released = asyncio.create_task(speaking[holder].call("POST", "/locks/bench/release", {"token": token}))
        token = await granted
        handed.record(time.perf_counter() - began)
        assert (await released)[0] == 200
    for connection in asking + speaking:
        connection.close()
    return handed


def locks(cluster: Cluster) -> Figures:
    """Measures the time from sending a release until the next waiter, a client of another node, has acquired the lock."""
    handed = uvloop.run(_handovers(cluster))
    return {"handover_p50_ms": handed.quantile_ms(0.5) or 0.0, "handover_p99_ms": handed.quantile_ms(0.99) or 0.0}


MEASURES: Final[dict[str, Measure]] = {"writes": writes, "ranges": ranges, "watchers": watchers, "locks": locks}


def main() -> int:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    parser = argparse.ArgumentParser(prog="python -m bench.shared", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"measurements to run, from: {', '.join(MEASURES)}")
    names = parser.parse_args().names or list(MEASURES)
    exceeded = False
    with WarmCluster(3) as cluster:
        for name in names:
            for figure, value in MEASURES[name](cluster).items():
                limit = LIMITS.get(figure)
                exceeded |= limit is not None and value > limit
                print(f"{name}: {figure} = {value:g}" + (f" (at most {limit:g})" if limit is not None else ""), flush=True)
    return int(exceeded)


if __name__ == "__main__":
    raise SystemExit(main())
