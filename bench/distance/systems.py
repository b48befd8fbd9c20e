"""Starts three nodes of taskquorum or etcd, and writes and reads their keys. As a program, it is the background load."""

from __future__ import annotations

import asyncio
import contextlib
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final

import aiohttp

from bench.distance.network import CLIENT_PORTS, HOST, PEER_PORTS, PROXY_OFFSET
from tests.support.process import Process

URLS: Final = [f"http://{HOST}:{port}" for port in CLIENT_PORTS]
WRITES: Final = 12
READS: Final = 3
"""The background load's requests in each round trip."""
LOAD_S_MAX: Final = 600
START_S_MAX: Final = 60
_PATIENT: Final = "[node]\nelection_ticks_min = 200\nelection_ticks_max = 300\nlease_ms = 20000\n"
"""Long timeouts keep a busy machine from causing elections, and have no other effect on the figures."""


class Keys:
    """A minimal client of taskquorum's keys. Its methods take the number of a node."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self._session = session

    async def call(self, node: int, method: str, path: str, body: Any = None) -> Any:
        async with self._session.request(method, URLS[node] + path, json=body, raise_for_status=True) as response:
            return await response.json()

    async def write(self, node: int) -> None:
        await self.call(node, "PUT", "/api/v1/state/key", {"value": 1})

    async def read(self, node: int) -> None:
        await self.call(node, "GET", "/api/v1/state/key")

    async def leader(self) -> int:
        return int((await self.call(0, "GET", "/api/v1/cluster/status"))["leader"][1:])


class EtcdKeys(Keys):
    async def write(self, node: int) -> None:
        await self.call(node, "POST", "/v3/kv/put", {"key": "YQ==", "value": "YQ=="})

    async def read(self, node: int) -> None:
        await self.call(node, "POST", "/v3/kv/range", {"key": "YQ=="})

    async def leader(self) -> int:
        leader = (await self.call(0, "POST", "/v3/maintenance/status", {}))["leader"]
        members = (await self.call(0, "POST", "/v3/cluster/member/list", {}))["members"]
        return next(int(member["name"][1:]) for member in members if member["ID"] == leader)


KEYS: Final = {"taskquorum": Keys, "etcd": EtcdKeys}


def _taskquorum_nodes(folder: Path) -> list[Process]:
    library = folder / "redirect.so"
    source = Path(__file__).with_name("redirect.c")
    subprocess.run(["cc", "-std=c23", "-shared", "-fPIC", "-o", library, source], check=True, timeout=60)
    settings = folder / "node.toml"
    settings.write_text(_PATIENT)
    members = ",".join(f"n{node}={HOST}:{port}" for node, port in enumerate(PEER_PORTS))
    nodes = []
    for node, port in enumerate(PEER_PORTS):
        command = [sys.executable, "-m", "taskquorum", "serve", f"--node-id=n{node}", f"--data-dir={folder}/n{node}"]
        command += [
            f"--http={HOST}:{CLIENT_PORTS[node]}",
            f"--raft={HOST}:{port}",
            f"--cluster={members}",
            f"--config={settings}",
        ]
        nodes.append(Process(command, folder / f"n{node}.log", {"LD_PRELOAD": str(library), "PROXY_OFFSET": str(PROXY_OFFSET)}))
    return nodes


def _etcd_nodes(folder: Path, program: str) -> list[Process]:
    proxies = [f"http://{HOST}:{port + PROXY_OFFSET}" for port in PEER_PORTS]
    members = ",".join(f"n{node}={url}" for node, url in enumerate(proxies))
    nodes = []
    for node, port in enumerate(PEER_PORTS):
        command = [program, f"--name=n{node}", f"--data-dir={folder}/n{node}", f"--initial-cluster={members}"]
        command += [f"--listen-client-urls={URLS[node]}", f"--advertise-client-urls={URLS[node]}"]
        command += [f"--listen-peer-urls=http://{HOST}:{port}", f"--initial-advertise-peer-urls={proxies[node]}"]
        nodes.append(Process(command, folder / f"n{node}.log"))
    return nodes


@contextlib.asynccontextmanager
async def started(name: str, etcd: str) -> AsyncIterator[Keys]:
    """Runs a system's nodes, and waits until each accepts a write. `etcd` is the path of that program."""
    async with contextlib.AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        for process in _etcd_nodes(folder, etcd) if name == "etcd" else _taskquorum_nodes(folder):
            stack.enter_context(process)
        keys = KEYS[name](await stack.enter_async_context(aiohttp.ClientSession()))
        async with asyncio.timeout(START_S_MAX):
            for node in range(len(URLS)):
                while not await _accepts_write(keys, node):
                    await asyncio.sleep(0.3)
        yield keys


async def _accepts_write(keys: Keys, node: int) -> bool:
    try:
        await asyncio.wait_for(keys.write(node), 2)
    except aiohttp.ClientError, TimeoutError:
        return False
    return True


async def _load(name: str, round_trip_s: float) -> None:
    """Sends writes and reads to random nodes at random times."""
    due = time.monotonic()
    end = due + LOAD_S_MAX
    async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as requests:
        keys = KEYS[name](session)
        while due < end:
            due += random.expovariate((WRITES + READS) / round_trip_s)
            await asyncio.sleep(due - time.monotonic())
            [request] = random.choices([keys.write, keys.read], [WRITES, READS])
            requests.create_task(request(random.randrange(len(URLS))))


if __name__ == "__main__":
    asyncio.run(_load(sys.argv[1], float(sys.argv[2])))
