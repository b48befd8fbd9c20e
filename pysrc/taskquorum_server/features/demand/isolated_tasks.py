"""Finds the ready tasks that wait to run alone because agents were lost while running them.

The state machine assigns such a task itself and hides it from the policy (`rust/machine/src/tasks/isolation.rs`). It still needs
an agent, and a pool that has shrunk to zero would otherwise not start one. No index lists these tasks, so they are found through
the events of revoked attempts. Events are only read while someone asks for the demand.
"""

from __future__ import annotations

import asyncio
import logging
import re
import time
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum_server._native import NativeError, StateReader

LOG = logging.getLogger("taskquorum.api")

REVISIONS_MAX: Final = 100_000
"""Maximum number of past revisions that one search reads."""
PAGE_REVISIONS: Final = 200
CANDIDATES_MAX: Final = 1_000
WAIT_S: Final = 0.005
"""A request waits this long for a search. The findings of a longer search only count in later requests."""
REST: Final = 10
"""Ratio of the pause after a search to its processor time."""
_REVOKED: Final = re.compile(rb'"type":"revoked","id":"([0-9a-f-]{36})"')


class IsolatedTask(NamedTuple):
    tenant: str
    placement: dict[str, Any]
    """The task as `Native.task_placement` returns it."""


class IsolatedTasks:
    """Keeps the list of isolated tasks current. Use it only from the event loop's thread."""

    def __init__(self, native: StateReader) -> None:
        self._native = native
        self._searched = 0
        """The newest revision whose events have been read."""
        self._candidates: list[str] = []
        """Tasks that were revoked and have not entered the policy's queue since. They are isolated or may yet be."""
        self._found: list[IsolatedTask] = []
        self._search: asyncio.Future[None] | None = None
        self._rest_until = 0.0

    async def current(self, revision: int) -> tuple[list[IsolatedTask], bool]:
        """Returns the isolated tasks, and whether they are known up to `revision`. Starts a search if they are not."""
        if self._searched < revision and (self._search is None or self._search.done()) and time.monotonic() >= self._rest_until:
            self._search = asyncio.get_running_loop().run_in_executor(None, self._run, revision)
            await asyncio.wait([self._search], timeout=WAIT_S)
        is_complete = self._searched >= revision
        return self._found, is_complete

    def _run(self, revision: int) -> None:
        """Searches up to `revision`. It runs on a worker thread, and never twice at once."""
        began_s = time.thread_time()
        try:
            self._check(dict.fromkeys([*self._candidates, *self._revoked(revision)]))
            self._searched = revision
        except NativeError as error:
            LOG.warning("the demand may leave out tasks that must run alone, because reading the state failed: %s", error)
        self._rest_until = time.monotonic() + REST * (time.thread_time() - began_s)

    def _revoked(self, revision: int) -> list[str]:
        found: list[str] = []
        after = max(self._searched, revision - REVISIONS_MAX)
        while after < revision and (rows := self._native.events(after + 1, PAGE_REVISIONS)[2]):
            found += [task_id.decode() for _, events in rows for task_id in _REVOKED.findall(events)]
            after = rows[-1][0]
        return found

    def _check(self, task_ids: dict[str, None]) -> None:
        isolated = []
        others = []
        for task_id in task_ids:
            text = self._native.task_placement(uuid_bytes(task_id))[1]
            task = None if text is None else msgspec.json.decode(text)
            if task is None or task["status"] not in ("ready", "delayed"):
                continue
            if task["held_back"] is not None and task["held_back"]["constraint"] == "isolation" and task["pause"] is None:
                isolated.append(IsolatedTask(task["tenant"], task))
            elif task["held_back"] is not None or task["status"] == "delayed":
                others.append(task_id)
        self._found = isolated[:CANDIDATES_MAX]
        self._candidates = list(islice([*(task.placement["id"] for task in isolated), *others], CANDIDATES_MAX))
