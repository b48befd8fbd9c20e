"""The methods of `AsyncClient` that submit or wait for many tasks with few requests."""

from __future__ import annotations

import logging
import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any, Literal, overload

import orjson

from taskquorum.client.base import ClientBase
from taskquorum.client.body_limits import is_too_large_for_proxy, send_fitted
from taskquorum.client.lost_zones import warning_headers
from taskquorum.client.mistakes import check_specs, lowercase_ids, spec_to_wire, warn_if_waiting_in_a_task
from taskquorum.client.outages import Patience
from taskquorum.client.task import (
    Dag,
    Submitted,
    Task,
    TaskState,
    warned,
)
from taskquorum.client.transport import Answer, parse_problem
from taskquorum.common.durations import seconds
from taskquorum.common.ids import uuid7s
from taskquorum.common.json_values import encode, encode_each
from taskquorum.common.offloading import offload_member
from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, BATCH_ITEMS_MAX, BODY_BYTES_MAX
from taskquorum.common.value_losses import has_aware_time
from taskquorum.errors import NotFoundError, ProblemError

LOG = logging.getLogger("taskquorum.client")

_Reply = dict[str, Any] | ProblemError
"""The response to one item of a batch. It stays a dict until a `Submitted` is needed, which is not the case with `wait=True`."""


def log_warnings(found: Iterable[tuple[Task | Dag, Sequence[Mapping[str, Any]]]]) -> None:
    """Logs the server's warnings before waiting. A misspelled task type, for example, would otherwise wait forever in silence."""
    taken = [(spec, warnings) for spec, warnings in found if warnings]
    for line in warned(([task.task_type for task in getattr(spec, "tasks", [spec])], warnings) for spec, warnings in taken):
        LOG.warning("%s", line)


class BatchCalls(ClientBase):
    """Methods for submitting and waiting for tasks in batches."""

    @overload
    async def submit_many(
        self, specs: Sequence[Task | Dag], *, wait: Literal[False] = False, timeout_s: float | timedelta | None = None
    ) -> list[Submitted | ProblemError]: ...
    @overload
    async def submit_many(
        self, specs: Sequence[Task | Dag], *, wait: Literal[True], timeout_s: float | timedelta | None = None
    ) -> list[TaskState | ProblemError]: ...
    async def submit_many(
        self, specs: Sequence[Task | Dag], *, wait: bool = False, timeout_s: float | timedelta | None = None
    ) -> list[Submitted | ProblemError] | list[TaskState | ProblemError]:
        """Submits any number of tasks and graphs, up to 1,000 in each request.

        Args:
            specs: The tasks and graphs.
            wait: Whether to wait until all of them have finished or are parked, as `wait_many` does.
            timeout_s: How long to wait with `wait=True`. None means no limit.

        Returns:
            One item for each of `specs`, in the same order: a `Submitted`, or a `TaskState` with `wait=True`. For a task that was
            rejected, the item is a ProblemError, which is not raised.
        """
        check_specs(specs)
        began = time.monotonic()
        timeout_s = seconds(timeout_s)
        wires = self._items(specs)
        outlast = self._outlasting_submit(timeout_s) if wait else _once
        for sharers in _sharing_large_data(wires):
            first = sharers[0]
            offload = partial(offload_member, self._blobs(first.get("tenant")), first, "task_data", BODY_BYTES_MAX)
            reference = (await outlast(offload))["task_data"]
            for wire in sharers:
                wire["task_data"] = reference
        whole = encode_each(wires, "item")
        items = list(whole)
        for at in [at for at, item in enumerate(items) if len(item) > BODY_BYTES_MAX]:
            items[at] = await outlast(partial(self._submit_body, wires[at], f"item {at}"))
        replies: list[_Reply] = []
        for batch in _batches(items):
            replies += await outlast(partial(self._submit_batch, wires[batch], items[batch], whole[batch]))
        if not wait:
            return [reply if isinstance(reply, ProblemError) else Submitted.from_wire(reply, 0) for reply in replies]
        taken = [(spec, reply) for spec, reply in zip(specs, replies, strict=True) if isinstance(reply, dict)]
        log_warnings((spec, reply["warnings"]) for spec, reply in taken if "warnings" in reply)
        left_s = None if timeout_s is None else max(0.0, timeout_s - (time.monotonic() - began))
        ended = iter(await self.wait_many([reply["id"] for _, reply in taken], timeout_s=left_s))
        return [next(ended) if isinstance(reply, dict) else reply for reply in replies]

    async def _submit_batch(
        self, wires: Sequence[Mapping[str, Any]], items: Sequence[bytes], whole: Sequence[bytes]
    ) -> list[_Reply]:
        """Submits the items in one request, or in two halves if a proxy rejects the request as too large.

        `whole` holds the JSON of each item before its large values were moved into blobs.
        """
        headers = warning_headers(wires, whole)

        async def send(batch: Sequence[bytes]) -> list[_Reply]:
            body = b"[%b]" % b",".join(batch)
            return _replies(await self.link.call("POST", "/tasks/distributed", body=body, headers=headers, safe=True))

        async def send_alone(wire: Mapping[str, Any]) -> list[_Reply]:
            return await send(items if wire is wires[0] else [await self._submit_body(wire, "the task")])

        try:
            if len(items) == 1:
                return await send_fitted(send_alone, wires[0], lambda: self._blobs(wires[0].get("tenant")))
            return await send(items)
        except ProblemError as error:
            if not is_too_large_for_proxy(error):
                raise
            if len(items) == 1:
                return [error]
        half = len(items) // 2
        first = await self._submit_batch(wires[:half], items[:half], whole[:half])
        return first + await self._submit_batch(wires[half:], items[half:], whole[half:])

    async def _submit_lines(self, body: bytes, headers: Mapping[str, str]) -> Answer:
        """Submits NDJSON in one request, or in two halves if a proxy rejects the request as too large."""
        try:
            return await self.link.call("POST", "/tasks/distributed", body=body, headers=headers, safe=False)
        except ProblemError as error:
            if not is_too_large_for_proxy(error):
                raise
            lines = [line for line in body.split(b"\n") if line.strip()]
            if len(lines) < 2:
                raise
        first = await self._submit_lines(b"\n".join(lines[: len(lines) // 2]), headers)
        second = await self._submit_lines(b"\n".join(lines[len(lines) // 2 :]), headers)
        return replace(second, body={**second.body, "items": first.body["items"] + second.body["items"]})

    def _items(self, specs: Iterable[Task | Dag]) -> list[dict[str, Any]]:
        """Returns batch items with their own ids or idempotency keys, so that retrying the batch creates no duplicates."""
        given = list(specs)
        wires = []
        for spec, unique in zip(given, uuid7s(len(given)), strict=True):
            wire = self._with_tenant(spec_to_wire(spec, "submit_many"))
            if isinstance(spec, Task):
                wire.setdefault("id", unique)
            else:
                wire["idempotency_key"] = unique
            wires.append(wire)
        return wires

    async def wait_many(self, task_ids: Sequence[str], *, timeout_s: float | timedelta | None = None) -> list[TaskState]:
        """Waits until all of the given tasks have finished or are parked.

        Args:
            task_ids: Any number of task ids. Each request covers up to 1,000 of them.
            timeout_s: How long to wait. With None, the method keeps waiting even through an outage.

        Returns:
            The tasks in the same order, each with its `id`, `status`, and `result` or `error`. Use `get` for the other fields.

        Raises:
            TimeoutError: Some tasks did not finish within `timeout_s`. They are not cancelled.
            NotFoundError: One of the tasks does not exist.
        """
        warn_if_waiting_in_a_task()
        timeout_s = seconds(timeout_s)
        deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s
        patience = Patience(self.link, timeout_s)
        found: dict[str, TaskState] = {}
        wanted = lowercase_ids(task_ids)
        for first in range(0, len(wanted), BATCH_ITEMS_MAX):
            open_ids = list(dict.fromkeys(wanted[first : first + BATCH_ITEMS_MAX]))
            is_first = True
            while open_ids:
                left_s = deadline - time.monotonic()
                for state in await patience.outlast(partial(self._settled, open_ids, deadline, is_first)):
                    found[state.raw["id"]] = state
                is_first = False
                open_ids = [task_id for task_id in open_ids if task_id not in found]
                if open_ids and left_s <= 0:
                    raise TimeoutError(
                        f"{len(wanted) - len(found)} of {len(wanted)} tasks have not finished at the end of the timeout. "
                        "They were not cancelled. Wait again, or use a longer timeout_s"
                    )
        return [found[task_id] for task_id in wanted]

    async def _settled(self, task_ids: list[str], deadline: float, is_first: bool) -> list[TaskState]:
        """Makes one wait request, and returns the tasks that have finished or are parked."""
        wait_ms = round(max(0, min(self.link.wait_ms_max, (deadline - time.monotonic()) * 1000)))
        async with self.link.long_polls.turn(wait_ms, is_first=is_first) as held_ms:
            body = {"ids": task_ids, "wait_ms": held_ms}
            answer = await self.link.call("POST", "/tasks/wait", json=body, safe=True, wait_ms=held_ms)
        if answer.body["unknown"]:
            raise NotFoundError(
                f"task {answer.body['unknown'][0]} was not found. Check the id; finished tasks are deleted after the "
                "retention period",
                field="id",
            )
        if answer.has_blobs:
            return [await self._with_loaded_result(answer, item) for item in answer.body["items"]]
        return [TaskState(item) for item in answer.body["items"]]

    async def _with_loaded_result(self, answer: Answer, task: Mapping[str, Any]) -> TaskState:
        """Downloads the task's result if it is stored as a blob. The task's data is not downloaded, because the caller has it."""
        return TaskState(
            {**task, "result": await self._loaded(answer, task["result"])} if answer.has_blobs and "result" in task else task
        )


def _once(request: Callable[[], Awaitable[Any]]) -> Awaitable[Any]:
    return request()


def _sharing_large_data(wires: Sequence[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """Yields each group of tasks whose data is one and the same object, if that needs a blob. It is then encoded only once."""
    counts = Counter(id(wire.get("task_data")) for wire in wires)
    if len(counts) == len(wires):
        return
    groups: dict[tuple[int, str | None], list[int]] = {}
    for at, wire in enumerate(wires):
        if counts[id(data := wire.get("task_data"))] > 1 and isinstance(data, str | dict | list) and "decompose" not in wire:
            groups.setdefault((id(data), wire.get("tenant")), []).append(at)
    for first, *others in groups.values():
        text = encode(wires[first], f"item {first}")
        # A task whose times lose their zones needs its own data, from which its warning is made.
        if len(text) > BODY_BYTES_MAX and not has_aware_time(text):
            yield [wires[at] for at in (first, *others)]


def _batches(items: Sequence[bytes]) -> Iterator[slice]:
    """Divides the items into slices that each fit into one request."""
    if 0 < len(items) <= BATCH_ITEMS_MAX and sum(map(len, items)) + len(items) + 2 < BATCH_BODY_BYTES_MAX:
        yield slice(0, len(items))
        return
    first = 0
    size = 2
    for at, item in enumerate(items):
        if at > first and (at - first == BATCH_ITEMS_MAX or size + len(item) >= BATCH_BODY_BYTES_MAX):
            yield slice(first, at)
            first = at
            size = 2
        size += len(item) + 1
    if items:
        yield slice(first, len(items))


def _replies(answer: Answer) -> list[_Reply]:
    replies: list[_Reply] = []
    for item in answer.body["items"]:
        if "error" in item:
            replies.append(parse_problem(int(item["error"].get("status", 422)), orjson.dumps(item["error"]), None))
        else:
            item.setdefault("revision", answer.revision)
            replies.append(item)
    return replies
