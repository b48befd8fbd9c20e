"""Keeps track of the open questions of a followed task's descendants, whose changes are not events of that task."""

from __future__ import annotations

import zlib
from asyncio import AbstractEventLoop, Future, Handle
from collections.abc import Callable, Mapping
from typing import Any, Final
from weakref import WeakValueDictionary

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum_server._native import StateReader
from taskquorum_server.features.human_input.descendants import askers_below
from taskquorum_server.features.output.follow_cursor import BELOW_FROM, QUESTIONS_MAX

LOOK_S: Final = 0.5
SEARCHES_PER_S_MAX: Final = 500
"""Maximum rate of repeated searches for all streams together. With many streams, each one searches less often than LOOK_S."""
Questions = dict[int, Mapping[str, Any]]


class _Schema(dict[str, Any]):
    """A question's schema. Unlike a plain dictionary, it can be referenced weakly."""


_schemas: Final[WeakValueDictionary[tuple[str, int], _Schema]] = WeakValueDictionary()
"""The schemas of open questions, by task id and question id. A schema can be large, so all event streams share one copy."""


class QuestionsBelow:
    """Searches on another thread, and calls `wake` when `questions` has changed. It is None until the first search has ended.

    The search is repeated only if the task has children. `repeating` holds all such searches of the node.
    """

    def __init__(
        self,
        native: StateReader,
        loop: AbstractEventLoop,
        tenant: str,
        task_id: str,
        wake: Callable[[int], None],
        repeating: set[QuestionsBelow],
    ) -> None:
        self.questions: Questions | None = None
        self._native = native
        self._loop = loop
        self._tenant = tenant
        self._task_id = task_id
        self._wake = wake
        self._is_closed = False
        self._repeating = repeating
        self._has_children = False
        self._is_dormant = False
        self._may_be_outdated = False
        self._timer: Handle = loop.call_soon(self._look)

    def close(self) -> None:
        self._is_closed = True
        self._repeating.discard(self)
        self._timer.cancel()

    def on_child_event(self) -> None:
        """Schedules another search, because the task may have got its first child."""
        self._may_be_outdated = True
        if self._is_dormant:
            self._look_later()

    def _look_later(self) -> None:
        self._is_dormant = False
        self._repeating.add(self)
        delay_s = max(LOOK_S, len(self._repeating) / SEARCHES_PER_S_MAX)
        self._timer = self._loop.call_later(delay_s, self._look)

    def _look(self) -> None:
        self._may_be_outdated = False
        self._loop.run_in_executor(None, self._read).add_done_callback(self._take)

    def _take(self, search: Future[Questions]) -> None:
        has_failed = search.cancelled() or search.exception() is not None
        if self._is_closed:
            return
        if has_failed or self._has_children or self._may_be_outdated:
            self._look_later()
        else:
            self._is_dormant = True
            self._repeating.discard(self)
        if not has_failed and search.result() != self.questions:
            self.questions = search.result()
            self._wake(0)

    def _finds_child(self) -> bool:
        query = {"tenant": self._tenant, "parent": self._task_id, "limit": 1}
        _, items, cursor, _ = self._native.tasks(msgspec.json.encode(query))
        return items != b"[]" or cursor is not None

    def _read(self) -> Questions:
        self._has_children = self._has_children or self._finds_child()
        if not self._has_children:
            return {}
        # A task that runs again can still have its question open, so the known tasks are read as well.
        known = [one["task_id"] for one in (self.questions or {}).values()]
        found: Questions = {}
        for task_id in dict.fromkeys(
            known + [one.id for one in askers_below(self._native, self._tenant, self._task_id, QUESTIONS_MAX)]
        ):
            for one in msgspec.json.decode(self._native.task_questions(uuid_bytes(task_id))[1] or b"{}").get("questions", ()):
                if one["prompt"]:
                    key = BELOW_FROM + zlib.crc32(f"{task_id} {one['id']}".encode())
                    if isinstance(schema := one.get("schema"), dict):
                        shared = _schemas.setdefault((task_id, one["id"]), _Schema(schema))
                        # Use the cached schema only if it equals this one. It may belong to a deleted task that had the same id.
                        one["schema"] = shared if shared == schema else schema
                    found[key] = {"question": one.pop("id"), "task_id": task_id, **one}
        return found
