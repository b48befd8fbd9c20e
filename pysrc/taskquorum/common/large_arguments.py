"""Moves the large values among the arguments of a task's `decompose` into blobs."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final

import orjson

from taskquorum.common.json_values import TooLargeError, decode, encode
from taskquorum.common.offloading import BlobAccess, offload, offload_member
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX, PAYLOAD_BYTES_MAX
from taskquorum.common.reduce_trees import parts_within

INLINE_BYTES_MAX: Final = 16 << 10
PARTS_MAX: Final = 256
"""A list that is too large for a request is cut into this many blobs, each for one map task."""
UPLOADS_AT_ONCE: Final = 8


async def offload_arguments(blobs: BlobAccess, wire: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns a copy of a submit request that has `decompose`."""
    decompose = decode(encode(wire["decompose"], "decompose"))
    args = decompose.get("args") if isinstance(decompose, dict) else None
    if not isinstance(args, dict):
        return wire  # The server explains what is wrong with the request.
    if isinstance(args.get("args"), dict):
        args["args"] = await _offload_members(blobs, args["args"])
    if isinstance(args.get("kinds"), list):
        args["kinds"] = [await offload_member(blobs, kind, "task_data", INLINE_BYTES_MAX) for kind in args["kinds"]]
    for task in filter(None, map(args.get, ("map", "reduce", "planner"))):
        if isinstance(task.get("task_data"), dict):  # The cluster adds fields to this object.
            task["task_data"] = await _offload_members(blobs, task["task_data"])
    if isinstance(args.get("items"), list) and (size := len(encode(args["items"], "items"))) > PAYLOAD_BYTES_MAX // 2:
        if size > OFFLOADED_BYTES_MAX:
            raise TooLargeError("items", size, OFFLOADED_BYTES_MAX)
        args["parts"] = await _offload_parts(blobs, args.pop("items"), args.get("limits", {}))
    return {**wire, "decompose": decompose}


async def _offload_members(blobs: BlobAccess, holder: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: orjson.Fragment(await offload(blobs, encode(value, name), name, INLINE_BYTES_MAX)) for name, value in holder.items()
    }


async def _offload_parts(blobs: BlobAccess, items: Sequence[Any], limits: Mapping[str, Any]) -> list[dict[str, Any]]:
    most = parts_within(*(limits.get(name, 2 * PARTS_MAX) for name in ("tasks", "width", "depth")))
    count = min(len(items), PARTS_MAX, most)

    async def part(number: int) -> dict[str, Any]:
        own = items[len(items) * number // count : len(items) * (number + 1) // count]
        return {"count": len(own), "items": orjson.Fragment(await offload(blobs, encode(own, "items"), "items", 0))}

    parts: list[dict[str, Any]] = []
    for numbers in itertools.batched(range(count), UPLOADS_AT_ONCE, strict=False):
        parts += await asyncio.gather(*map(part, numbers))
    return parts
