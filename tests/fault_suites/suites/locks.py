"""Pauses a lock holder past its TTL, and checks that a fence rejects its writes when it resumes.

Three processes (`tests.fault_suites.lock_holder`) take turns holding one lock on a cluster of three nodes. Each run pauses the
holder with SIGSTOP until another process has written with a newer token, and then resumes it. The same writes also go to an
unguarded file, so the count `unfenced` shows what would happen without tokens.
"""

import fcntl
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.fault_suites.cluster import SuiteCluster
from tests.fault_suites.suite import Counts, RunOne, Suite, Violation
from tests.support.cluster import Answer
from tests.support.process import Process
from tests.support.waiting import until

LOCK = "resource"
HOLDERS = ("a", "b", "c")
TURN_S = 30.0

Hold = tuple[str, int]
"""The owner of a lock and its fencing token."""
Holders = dict[str, Process]


def tokens(lines: Sequence[str]) -> list[int]:
    return [int(line.split()[0]) for line in lines]


def late(written: Sequence[int]) -> int:
    """Counts the writes that came after a write with a newer token."""
    newest = count = 0
    for token in written:
        count += token < newest
        newest = max(newest, token)
    return count


class Effects:
    """Reads a file to which the lock holders keep appending lines."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.lines: list[str] = []
        self._at = 0

    def read(self) -> list[str]:
        """Returns all complete lines that have been written so far."""
        if self._path.exists():
            with self._path.open("rb") as file:
                file.seek(self._at)
                raw = file.read()
            raw = raw[: raw.rfind(b"\n") + 1]
            self._at += len(raw)
            self.lines += raw.decode().splitlines()
        return self.lines


class Resource:
    """The files that the lock holders write to."""

    def __init__(self, directory: Path) -> None:
        self.guarded, self.plain, self.refused = (Effects(directory / name) for name in ("guarded", "plain", "refused"))
        self._fence = directory / "fence"

    def is_free(self) -> bool:
        """Returns True if no process is in the middle of a fenced write."""
        with self._fence.open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True

    def judge(self) -> None:
        """Raises `Violation` if a write was accepted after one with a newer token, or if two holders had the same token."""
        lines = self.guarded.read()
        if len(set(tokens(lines))) < len(set(lines)):
            raise Violation("two holders wrote under one token")
        count = late(tokens(lines))
        if count:
            raise Violation(f"{count} effects were accepted from a holder that had lost the lock")


class Lock:
    """Reads the state of the lock from the cluster."""

    def __init__(self, cluster: SuiteCluster) -> None:
        self._nodes = list(cluster.nodes.values())

    def holder(self) -> Hold | None:
        shown = self._shown()
        return (shown["holders"][0]["owner"], shown["holders"][0]["token"]) if shown["holders"] else None

    def wants(self, name: str) -> bool:
        return any(wait["owner"] == name for wait in self._shown()["queue"])

    def _shown(self) -> dict[str, Any]:
        def answered() -> Answer | None:
            answer = self._nodes[0].try_call("GET", f"/locks/{LOCK}", timeout_s=10.0)
            return None if answer is None or answer.status == 503 else answer

        answer = until(answered, "the lock's state can be read", TURN_S)
        assert answer.status == 200, answer.raw
        shown: dict[str, Any] = answer.body
        return shown


def stop_one(lock: Lock, holders: Holders, resource: Resource) -> None:
    """Pauses the lock holder until another one has written with a newer token, then resumes it and waits until it notices."""

    def stopped() -> Hold | None:
        name, token = until(lock.holder, "a process holds the lock", TURN_S)
        os.kill(holders[name].pid, signal.SIGSTOP)
        # `kill` returns before the process is paused. Without this wait, the process could enter the fence after the check below.
        os.waitid(os.P_PID, holders[name].pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        # Try again if the process has just released the lock, has not written yet, or is paused inside the fence and blocks the
        # others.
        begun = tokens(resource.guarded.read())[-1:] == [token]
        if begun and lock.holder() == (name, token) and resource.is_free():
            return name, token
        os.kill(holders[name].pid, signal.SIGCONT)
        return None

    name, token = until(stopped, "a holder is stopped between two effects", TURN_S)
    try:
        until(lambda: tokens(resource.guarded.read())[-1] > token, "the next holder has written", TURN_S)
    finally:
        os.kill(holders[name].pid, signal.SIGCONT)
    # The resumed process requests the lock again only after it has attempted all its remaining writes.
    until(lambda: lock.wants(name), "the holder that was stopped asks for the lock again", TURN_S)


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """Shares one cluster and three lock holders between all runs."""
    cluster = SuiteCluster(directory / "cluster")
    holders: Holders = {}
    try:
        cluster.start()
        resource = Resource(directory)
        for name in HOLDERS:
            command = [
                sys.executable,
                "-m",
                "tests.fault_suites.lock_holder",
                "--servers",
                cluster.servers,
                "--id",
                name,
                "--lock",
                LOCK,
            ]
            holders[name] = Process([*command, "--directory", str(directory)])
            holders[name].start()

        def one(seed: int, workdir: Path) -> Counts:
            refused, unfenced = len(resource.refused.read()), late(tokens(resource.plain.read()))
            stop_one(Lock(cluster), holders, resource)
            resource.judge()
            return {
                "pauses": 1,
                "refused": len(resource.refused.read()) - refused,
                "unfenced": late(tokens(resource.plain.read())) - unfenced,
            }

        yield one
    finally:
        for process in holders.values():
            process.kill()
        cluster.stop()


SUITE = Suite(name="locks", title="lock holders paused past their lease must be fenced", full=500, cut=10, session=session)
