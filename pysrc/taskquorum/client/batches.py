"""Many tasks with few requests: submitted together, and waited for together. `AsyncClient` has all of it."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, overload

import orjson

from taskquorum.client.blobs import BlobCalls
from taskquorum.client.task import (
    Dag,
    Submitted,
    Task,
    TaskState,
    warned,
)
from taskquorum.client.transport import Answer, parse_problem
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import encode
from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, BATCH_ITEMS_MAX, BODY_BYTES_MAX, WAIT_MS_MAX
from taskquorum.errors import NotFoundError, ProblemError

LOG = logging.getLogger("taskquorum.client")

WAITS_AT_ONCE = 32
"""Requests that wait side by side at servers of a release that knows one task a request."""


def log_warnings(submitted: Iterable[tuple[Task | Dag, Submitted | ProblemError]]) -> None:
    """Logs before a wait why it may be a long one: no agent takes a misspelt task type."""
    taken = [(spec, item.warnings) for spec, item in submitted if isinstance(item, Submitted) and item.warnings]
    for line in warned(([task.task_type for task in getattr(spec, "tasks", [spec])], warnings) for spec, warnings in taken):
        LOG.warning("%s", line)


class BatchCalls(BlobCalls):
    """Errors as `AsyncClient` raises them."""

    if TYPE_CHECKING:

        def _with_tenant(self, wire: dict[str, Any]) -> dict[str, Any]: ...

        async def wait(self, task_id: str, *, timeout_s: float | None = None) -> TaskState: ...

    @overload
    async def submit_many(
        self, specs: Sequence[Task | Dag], *, wait: Literal[False] = False, timeout_s: float | None = None
    ) -> list[Submitted | ProblemError]: ...
    @overload
    async def submit_many(
        self, specs: Sequence[Task | Dag], *, wait: Literal[True], timeout_s: float | None = None
    ) -> list[TaskState | ProblemError]: ...
    async def submit_many(
        self, specs: Sequence[Task | Dag], *, wait: bool = False, timeout_s: float | None = None
    ) -> list[Submitted | ProblemError] | list[TaskState | ProblemError]:
        """Submits any number of tasks and DAGs, a thousand a request; the answers are in the same order.

        An item that was refused is a ProblemError in the list: it is returned, not raised. With `wait` it returns the tasks once
        all of them have ended or are parked, as `wait_many` does.
        """
        began = time.monotonic()
        submitted: list[Submitted | ProblemError] = []
        wires = [self._item(spec) for spec in specs]
        items = [encode(wire, f"item {at}") for at, wire in enumerate(wires)]
        for at in [at for at, item in enumerate(items) if len(item) > BODY_BYTES_MAX]:
            items[at] = await self._submit_body(wires[at], f"item {at}")
        for body in _bodies(items):
            answer = await self.link.call("POST", "/tasks/distributed", body=body, safe=True)
            submitted += [_submitted(item, answer.revision) for item in answer.body["items"]]
        if not wait:
            return submitted
        log_warnings(zip(specs, submitted, strict=True))
        left_s = None if timeout_s is None else max(0.0, timeout_s - (time.monotonic() - began))
        ended = iter(await self.wait_many([item.id for item in submitted if isinstance(item, Submitted)], timeout_s=left_s))
        return [next(ended) if isinstance(item, Submitted) else item for item in submitted]

    def _item(self, spec: Task | Dag) -> dict[str, Any]:
        """With an id or a key of its own, so that a repeat of the request is the same tasks."""
        wire = self._with_tenant(spec.to_wire())
        if isinstance(spec, Task):
            wire.setdefault("id", uuid7())
        else:
            wire["idempotency_key"] = uuid7()
        return wire

    async def wait_many(self, task_ids: Sequence[str], *, timeout_s: float | None = None) -> list[TaskState]:
        """Waits until all tasks have ended or are parked, a thousand a request; returns them in the same order, each with its
        `id`, `status`, and `result` or `error`: `get` has the rest.

        Raises TimeoutError after `timeout_s`, which cancels nothing, and NotFoundError for a task that is not there (any more).
        """
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        found: dict[str, TaskState] = {}
        wanted = [task_id.lower() for task_id in task_ids]
        for first in range(0, len(wanted), BATCH_ITEMS_MAX):
            open_ids = list(dict.fromkeys(wanted[first : first + BATCH_ITEMS_MAX]))
            while open_ids:
                left_s = WAIT_MS_MAX / 1000 if deadline is None else deadline - time.monotonic()
                for state in await self._settled(open_ids, max(0, min(WAIT_MS_MAX, round(left_s * 1000)))):
                    found[state.id] = state
                open_ids = [task_id for task_id in open_ids if task_id not in found]
                if open_ids and left_s <= 0:
                    raise TimeoutError(f"{len(wanted) - len(found)} of {len(wanted)} tasks have not ended")
        return [found[task_id] for task_id in wanted]

    async def _settled(self, task_ids: list[str], wait_ms: int) -> list[TaskState]:
        """Those that have settled in that time."""
        try:
            body = {"ids": task_ids, "wait_ms": wait_ms}
            answer = await self.link.call("POST", "/tasks/wait", json=body, safe=True, wait_ms=wait_ms)
        except ProblemError as problem:
            if problem.status not in (404, 405):
                raise
            return await self._settled_singly(task_ids[:WAITS_AT_ONCE], wait_ms)
        if answer.body["unknown"]:
            raise NotFoundError(f"there is no task {answer.body['unknown'][0]}", field="id")
        if answer.has_blobs:
            return [await self._with_loaded_result(answer, item) for item in answer.body["items"]]
        return [TaskState(item) for item in answer.body["items"]]

    async def _with_loaded_result(self, answer: Answer, task: Mapping[str, Any]) -> TaskState:
        """Who waits has the task's data already."""
        return TaskState({**task, "result": await self.load(task["result"])} if answer.has_blobs and "result" in task else task)

    async def _settled_singly(self, task_ids: list[str], wait_ms: int) -> list[TaskState]:
        waits = (self.wait(task_id, timeout_s=wait_ms / 1000) for task_id in task_ids)
        states = await asyncio.gather(*waits, return_exceptions=True)
        failures = [state for state in states if isinstance(state, BaseException) and not isinstance(state, TimeoutError)]
        if failures:
            raise failures[0]
        return [state for state in states if isinstance(state, TaskState)]


def _bodies(items: Sequence[bytes]) -> Iterator[bytes]:
    """Arrays that a request may carry."""
    batch: list[bytes] = []
    size = 2
    for item in items:
        if batch and (len(batch) == BATCH_ITEMS_MAX or size + len(item) >= BATCH_BODY_BYTES_MAX):
            yield b"[%b]" % b",".join(batch)
            batch, size = [], 2
        batch.append(item)
        size += len(item) + 1
    if batch:
        yield b"[%b]" % b",".join(batch)


def _submitted(item: Mapping[str, Any], revision: int) -> Submitted | ProblemError:
    if "error" in item:
        problem = item["error"]
        return parse_problem(int(problem.get("status", 422)), orjson.dumps(problem), None)
    return Submitted.from_wire(item, revision)
