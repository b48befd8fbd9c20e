"""A lock's holder is stopped past its time, wakes up and goes on writing: the resource takes nothing from it.

Three processes (`trust.lock_holder`) take turns with one lock of a cluster of three real nodes. A run stops (SIGSTOP) the one
that has it until another has written under a newer token, and lets it go on. What it writes then is too late: the fence must
refuse it. The same effects go to an unguarded file as well, which shows what happens without tokens (`unfenced`).
"""

import fcntl
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from testkit.cluster import Answer, until
from testkit.process import Process
from trust.cluster import SuiteCluster
from trust.suite import Counts, RunOne, Suite, Violation

LOCK = "resource"
HOLDERS = ("a", "b", "c")
TURN_S = 30.0

Hold = tuple[str, int]
"""Owner and token."""
Holders = dict[str, Process]


def tokens(lines: Sequence[str]) -> list[int]:
    return [int(line.split()[0]) for line in lines]


def late(written: Sequence[int]) -> int:
    """How many effects came after one under a newer token."""
    newest = count = 0
    for token in written:
        count += token < newest
        newest = max(newest, token)
    return count


class Effects:
    """A file of effects that grows while it is read."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.lines: list[str] = []
        self._at = 0

    def read(self) -> list[str]:
        """All whole lines so far."""
        if self._path.exists():
            with self._path.open("rb") as file:
                file.seek(self._at)
                raw = file.read()
            raw = raw[: raw.rfind(b"\n") + 1]
            self._at += len(raw)
            self.lines += raw.decode().splitlines()
        return self.lines


class Resource:
    """What the holders write to."""

    def __init__(self, directory: Path) -> None:
        self.guarded, self.plain, self.refused = (Effects(directory / name) for name in ("guarded", "plain", "refused"))
        self._fence = directory / "fence"

    def is_free(self) -> bool:
        """Nobody is in the middle of an effect."""
        with self._fence.open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True

    def judge(self) -> None:
        """Raises [`Violation`] if an effect was accepted after one under a newer token, or two holders had the same token."""
        lines = self.guarded.read()
        if len(set(tokens(lines))) < len(set(lines)):
            raise Violation("two holders wrote under one token")
        count = late(tokens(lines))
        if count:
            raise Violation(f"{count} effects were accepted from a holder that had lost the lock")


class Lock:
    """The lock as the cluster shows it."""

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

        answer = until(answered, "a leader vouches for the lock's state", TURN_S)
        assert answer.status == 200, answer.raw
        shown: dict[str, Any] = answer.body
        return shown


def stop_one(lock: Lock, holders: Holders, resource: Resource) -> None:
    """Stops the lock's holder until another has written under a newer token, and lets it go on until it has seen its loss."""

    def stopped() -> Hold | None:
        name, token = until(lock.holder, "somebody has the lock", TURN_S)
        os.kill(holders[name].pid, signal.SIGSTOP)
        # The signal returns before the process stands still: it could yet take the fence after the look below.
        os.waitid(os.P_PID, holders[name].pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        # It may have handed the lock on just before, or not have begun; or it stands in an effect, and holds up all others.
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
    # It asks anew only when it has tried to finish its work.
    until(lambda: lock.wants(name), "the holder that was stopped asks for the lock again", TURN_S)


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """One cluster and its three holders for all runs."""
    cluster = SuiteCluster(directory / "cluster")
    holders: Holders = {}
    try:
        cluster.start()
        resource = Resource(directory)
        for name in HOLDERS:
            command = [sys.executable, "-m", "trust.lock_holder", "--servers", cluster.servers, "--id", name, "--lock", LOCK]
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
