"""Tests that durable tasks started by one version finish under another, with the right result and without paying twice."""

import itertools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

import pytest

from tests.compatibility.versions import CURRENT, assert_replicas_agree, upgrade, wait_for_current_machine_version
from tests.compatibility.waiting_tasks import tasks_on
from tools.earlier_versions import PREVIOUS

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility, pytest.mark.timeout(300)]

TASKS_MAX = 200
CHANGES = {
    "both are upgraded": (PREVIOUS, PREVIOUS, CURRENT, CURRENT),
    "only the server is upgraded": (PREVIOUS, PREVIOUS, CURRENT, PREVIOUS),
    "only the SDK is upgraded": (PREVIOUS, PREVIOUS, PREVIOUS, CURRENT),
    "the SDK is upgraded after the server": (CURRENT, PREVIOUS, CURRENT, CURRENT),
    "the server is upgraded after the SDK": (PREVIOUS, CURRENT, CURRENT, CURRENT),
    "the SDK is rolled back before the server is upgraded": (PREVIOUS, CURRENT, PREVIOUS, PREVIOUS),
}


@pytest.mark.parametrize(
    ("server_before", "sdk_before", "server_after", "sdk_after"),
    CHANGES.values(),
    ids=CHANGES,
)
def test_waiting_tasks_finish_after_a_change_of_version(
    server_before: str, sdk_before: str, server_after: str, sdk_after: str, tmp_path: Path
) -> None:
    with tasks_on(server_before, tmp_path) as tasks:
        tasks.leave_waiting(sdk_before)
        if server_after != server_before:
            upgrade(tasks.cluster, tasks.cluster.leader())
            wait_for_current_machine_version(tasks.cluster)
        with tasks.agent(sdk_after):
            tasks.finish()


@contextmanager
def in_background(work: Callable[[], None]) -> Iterator[None]:
    """Repeats `work` on a thread until the block ends, and raises its error then."""
    stop = Event()

    def repeat() -> None:
        while not stop.wait(0.2):
            work()

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
            repeating.result()


def test_a_rolling_upgrade_with_tasks_in_flight(tmp_path: Path) -> None:
    """Some tasks wait through the whole upgrade. Others run on agents of both versions while each node restarts."""
    with tasks_on(PREVIOUS, tmp_path, nodes=3) as tasks:
        tasks.leave_waiting(PREVIOUS)
        types = itertools.cycle(["asks", "asks_in_a_step", "handles_errors", "awaits_children", "sleeps"])

        def submit() -> None:
            if len(tasks.submitted) < TASKS_MAX:
                tasks.submit(next(types), f"task-{len(tasks.submitted)}")

        with tasks.agent(PREVIOUS), tasks.agent(CURRENT, "current"):
            with in_background(submit):
                for node in tasks.cluster.nodes.values():
                    upgrade(tasks.cluster, node)
                    assert_replicas_agree(tasks.cluster)
                wait_for_current_machine_version(tasks.cluster)
            tasks.finish()
        assert_replicas_agree(tasks.cluster)
