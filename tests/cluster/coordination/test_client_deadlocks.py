"""Tests that a cycle among `with` blocks raises ConflictError without `owner=`, and that other waits do not."""

import asyncio
import functools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import AsyncClient, Client, ConflictError
from tests.support.cluster import Cluster
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster


@pytest.fixture(autouse=True)
def early_deadlocks(monkeypatch):
    monkeypatch.setattr("taskquorum.client.lock_hold.DEADLOCK_AFTER_S", 0.3)


def test_one_of_two_threads_with_opposite_orders_fails(shared: Cluster) -> None:
    both_hold = threading.Barrier(2)

    def transfer(source: str, target: str) -> str:
        try:
            with client.lock(source):
                both_hold.wait(TIMEOUT_S)
                with other.lock(target):
                    return "done"
        except ConflictError as error:
            return error.code

    with ThreadPoolExecutor(2) as threads, Client(shared.servers) as client, Client(shared.servers) as other:
        assert sorted(threads.map(transfer, "ab", "ba", timeout=TIMEOUT_S)) == ["deadlock", "done"]


@pytest.mark.parametrize(("timeout_s", "code"), [(None, "deadlock"), (0.2, "lock_held")])
async def test_a_nested_lock_of_the_same_name_fails(shared: Cluster, timeout_s: float | None, code: str) -> None:
    async with AsyncClient(shared.servers) as client, client.lock("door") as outer, asyncio.timeout(TIMEOUT_S):
        with pytest.raises(ConflictError) as raised:
            async with client.lock("door", timeout_s=timeout_s):
                pytest.fail("the lock was granted twice")
        assert raised.value.code == code
        outer.check()


def test_nested_shared_locks_are_granted(shared: Cluster) -> None:
    with Client(shared.servers) as client, client.lock("book", mode="shared"), client.lock("book", mode="shared"):
        assert len(client.show_lock("book")["holders"]) == 2


def test_a_thread_waits_for_a_lock_that_it_has_handed_on(shared: Cluster) -> None:
    def release() -> None:
        until(lambda: client.show_lock("baton")["queue"], "the first thread waits")
        first.__exit__(None, None, None)

    with Client(shared.servers) as client, ThreadPoolExecutor(1) as threads:
        first = client.lock("baton").__enter__()
        threads.submit(release)
        with client.lock("baton") as second:
            assert second.token > first.token


@pytest.mark.parametrize("shares_objects", [False, True])
async def test_a_cycle_that_an_asyncio_timeout_ends_is_no_deadlock(shared: Cluster, monkeypatch, shares_objects) -> None:
    monkeypatch.setattr("taskquorum.client.lock_hold.DEADLOCK_AFTER_S", TIMEOUT_S)
    both_hold = asyncio.Barrier(2)

    async def transfer(source, target, limit_s):
        try:
            async with lock(source):
                await both_hold.wait()
                async with asyncio.timeout(limit_s), lock(target):
                    return "done"
        except TimeoutError:
            return "backed off"

    async with AsyncClient(shared.servers) as client:
        lock = functools.cache(client.lock) if shares_objects else client.lock
        assert await asyncio.gather(transfer("x", "y", 0.5), transfer("y", "x", None)) == ["backed off", "done"]


@pytest.mark.parametrize(("timeout_s", "code"), [(2, "lock_held"), (None, "deadlock")])
def test_a_writer_between_two_shared_blocks_is_a_deadlock_only_without_a_timeout(shared: Cluster, timeout_s, code) -> None:
    def enter(**options):
        try:
            with client.lock("shelf", **options):
                return "done"
        except ConflictError as error:
            return error.code

    with Client(shared.servers) as client, ThreadPoolExecutor(1) as threads:
        with client.lock("shelf", mode="shared"):
            writer = threads.submit(enter, timeout_s=timeout_s)
            until(lambda: writer.done() or client.show_lock("shelf")["queue"], "the writer waits")
            reader = enter(mode="shared")
        assert {reader, writer.result(TIMEOUT_S)} == {"done", code}
