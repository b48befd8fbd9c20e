"""Tests locks within one process: threads and tasks that share a lock, nested blocks, and waits that end early."""

from __future__ import annotations

import asyncio
import os
import select
import signal
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from taskquorum import AsyncClient, Client, LockLost, ServerUnreachableError, Task
from taskquorum.cli.process_group import signals
from taskquorum.client.locks import Hold, Lock
from taskquorum.common.lease import lease_clock
from taskquorum.errors import ConflictError
from tests.support.by_hand import HandAgent
from tests.support.cluster import Node
from tests.support.waiting import eventually

from .proxy import RecordingProxy


@pytest.fixture
def door() -> str:
    """The name of a lock that no other test uses."""
    return uuid.uuid4().hex


def holders(url: str, door: str) -> list[Any]:
    with Client(url) as client:
        return list(client.show_lock(door)["holders"])


@pytest.mark.parametrize("owner", [None, "me"])
def test_threads_that_share_a_lock_take_turns(owner: str | None, url: str, door: str) -> None:
    """Threads that share a lock object or an owner name are one owner to the cluster, so the client must exclude them itself."""
    inside: list[int] = []
    with Client(url) as client:
        lock = client.lock(door, owner=owner)

        def work() -> None:
            with lock if owner is None else client.lock(door, owner=owner) as held:
                inside.append(held.token)
                assert len(inside) == 1
                held.check()
                inside.pop()

        with ThreadPoolExecutor(4) as threads:
            for done in [threads.submit(work) for _ in range(4)]:
                done.result(60)


async def test_tasks_that_share_a_lock_take_turns(client: AsyncClient, door: str) -> None:
    lock, inside = client.lock(door), []

    async def work() -> int:
        async with lock:
            inside.append(1)
            assert len(inside) == 1
            await client.show_lock(door)
            inside.pop()
            return lock.token

    assert len({*await asyncio.gather(*(work() for _ in range(4)))}) == 4


async def test_the_locks_of_one_attempt_take_turns(client: AsyncClient, shared_node: Node, door: str, task_type: str) -> None:
    """Several asyncio tasks of one attempt call `ctx.lock`. Each gets its own lock object, but the owner is the same."""
    agent, inside, tokens = HandAgent(shared_node, task_type, [task_type]), [], set()
    await client.submit(Task(task_type))
    [assignment] = agent.take()
    owner = {"task_id": assignment["task_id"], "epoch": assignment["epoch"]}

    async def work() -> None:
        hold = Hold(client.link, door, owner, tenant=None, ttl_s=None, timeout_s=None)
        async with Lock(hold) as lock:
            inside.append(lock.token)
            tokens.add(lock.token)
            assert len(inside) == 1
            await asyncio.sleep(0)
            lock.check()
            inside.pop()

    await asyncio.gather(*(work() for _ in range(4)))
    assert len(tokens) == 4
    assert holders(shared_node.url, door) == []


async def test_a_shared_lock_admits_all_readers_and_is_released_by_the_last(url: str, client: AsyncClient, door: str) -> None:
    lock, together = client.lock(door, mode="shared"), asyncio.Barrier(3)

    async def read() -> None:
        async with lock:
            await together.wait()
            lock.check()

    async with asyncio.timeout(10):
        await asyncio.gather(*(read() for _ in range(3)))
    assert holders(url, door) == []


def test_a_nested_block_keeps_the_lock_until_the_outer_block_ends(url: str, door: str) -> None:
    with Client(url) as client:
        lock = client.lock(door, owner="me")
        with lock:
            with lock, client.lock(door, owner="me") as other:
                assert other.token == lock.token
            assert len(holders(url, door)) == 1
            lock.check()
        assert holders(url, door) == []
        with pytest.raises(LockLost):
            lock.check()


async def test_the_timeout_also_applies_when_the_same_process_holds_the_lock(client: AsyncClient, door: str) -> None:
    lock = client.lock(door, timeout_s=0.05)

    async def again() -> None:
        with pytest.raises(ConflictError) as refused:
            async with lock:
                pytest.fail("two are inside")
        assert refused.value.code == "lock_held"

    async with lock:
        await asyncio.create_task(again())


async def test_a_wait_cancelled_just_as_the_lock_is_granted_releases_it(url: str, proxy: RecordingProxy, door: str) -> None:
    """The wait is cancelled while the response that grants the lock is in flight, so only the client can release it."""
    async with AsyncClient(proxy.url) as client:

        async def hold() -> None:
            async with client.lock(door):
                await asyncio.Event().wait()

        async def count_holders() -> int:
            return len((await client.show_lock(door))["holders"])

        proxy.withholds = "/acquire"
        waiting = asyncio.create_task(hold())
        await eventually(count_holders, 1)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert holders(url, door) == []


async def test_a_lock_is_released_even_if_the_release_is_cancelled(url: str, client: AsyncClient, door: str) -> None:

    async def hold() -> None:
        async with client.lock(door):
            asyncio.get_running_loop().call_soon(working.cancel)

    working = asyncio.create_task(hold())
    with pytest.raises(asyncio.CancelledError):
        await working
    assert holders(url, door) == []


async def test_the_lock_timeout_applies_when_the_server_does_not_respond() -> None:
    async with (
        await asyncio.start_server(lambda reader, writer: None, "127.0.0.1", 0) as silent,
        AsyncClient(f"http://127.0.0.1:{silent.sockets[0].getsockname()[1]}") as client,
    ):
        began = time.monotonic()
        with pytest.raises(ServerUnreachableError):
            async with client.lock("door", timeout_s=0.1):
                pytest.fail("nobody answered")
        assert time.monotonic() - began < 5


def test_a_when_lost_callback_can_use_the_client(url: str, door: str) -> None:
    with Client(url) as client:
        seen: list[object] = []
        told = threading.Event()

        def lost() -> None:
            seen.append(client.show_lock(door)["holders"])
            told.set()

        with pytest.raises(LockLost), client.lock(door, ttl=2) as lock:
            lock.when_lost(lost)
            client.release_lock(door, lock.token)
            assert told.wait(10)
        assert seen == [[]]


def test_a_lock_is_lost_when_the_machine_is_suspended_for_longer_than_its_ttl(
    monkeypatch: pytest.MonkeyPatch, url: str, door: str
) -> None:
    """The lease clock includes an hour of system sleep. The monotonic clock does not, and would still show 30 s left."""
    with Client(url) as client:
        with pytest.raises(LockLost), client.lock(door) as lock:
            lock.check()
            monkeypatch.setattr("taskquorum.client.lock_hold.lease_clock", lambda: lease_clock() + 3_600)
            lock.check()
        assert lease_clock.args == (time.CLOCK_BOOTTIME,)  # type: ignore[attr-defined]


def run_script(
    url: str, door: str, directory: Path, ttl: float = 30, child: str = "exec sleep 60"
) -> tuple[subprocess.Popen[bytes], int]:
    """Starts `lock run` with a shell script that starts a child. Returns the `lock run` process and the child's process id."""
    pipe = directory / "child"
    os.mkfifo(pipe)
    command = [sys.executable, "-m", "taskquorum", "lock", "run", door, "--server", url, "--ttl", str(ttl), "--"]
    # A shell starts background jobs with SIGINT ignored, and children inherit that. Install a handler, which is not inherited.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        running = subprocess.Popen([*command, "sh", "-c", f'({child}) & echo $! > "$0"; wait', pipe], env=os.environ)
    finally:
        signal.signal(signal.SIGINT, before)
    return running, int(pipe.read_text())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_lock_run_stops_all_processes_of_the_command_before_releasing_the_lock(
    tmp_path: Path, number: int, url: str, door: str
) -> None:
    """The signal stops both the script and its child. The lock is then released, and the exit code identifies the signal."""
    running, child = run_script(url, door, tmp_path)
    assert len(holders(url, door)) == 1
    running.send_signal(number)
    assert running.wait(20) == 128 + number
    with pytest.raises(ProcessLookupError):
        os.kill(child, 0)
    assert holders(url, door) == []


def test_a_signal_that_arrives_just_before_the_wait_is_not_missed() -> None:
    with signals() as next_signal:
        signal.raise_signal(signal.SIGCHLD)
        assert next_signal()


@pytest.mark.skipif(not hasattr(os, "pidfd_open"), reason="this interpreter was built without pidfd_open")
def test_all_processes_of_the_command_exit_when_lock_run_is_killed(tmp_path: Path, url: str, door: str) -> None:
    """Only `lock run` receives SIGKILL. The script and its child, which ignores SIGTERM, must exit before the lock expires."""
    running, child = run_script(url, door, tmp_path, ttl=6, child="trap '' TERM; exec sleep 60")
    ended = os.pidfd_open(child)
    running.kill()
    running.wait(20)
    try:
        assert select.select([ended], [], [], 5)[0], "the child is still running"
    finally:
        os.close(ended)


@pytest.mark.slow
def test_lock_run_stops_the_command_before_an_unrenewed_lock_expires(
    tmp_path: Path, url: str, proxy: RecordingProxy, door: str
) -> None:
    running, child = run_script(proxy.url, door, tmp_path, ttl=6)
    proxy.withholds = "/renew"
    assert running.wait(20) == 128 + signal.SIGTERM
    with pytest.raises(ProcessLookupError):
        os.kill(child, 0)
    assert holders(url, door) == []  # The lock had not expired yet, so `lock run` released it.
