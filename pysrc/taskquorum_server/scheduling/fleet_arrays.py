"""Allocates the empty arrays of a fleet. `columns` documents them, and `fleet` fills them."""

from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import SCORED_CELLS, Agents, Classes, Match, Scores
from taskquorum_server.scheduling.kernels.pair_kernels import BLOCK


def zeros(kind: DTypeLike, *shape: int) -> NDArray[Any]:
    return np.zeros(shape, kind)


def filled(kind: DTypeLike, fill: int, *shape: int) -> NDArray[Any]:
    return np.full(shape, fill, kind)


def no_classes(classes: int) -> Classes:
    """Returns empty class arrays with room for `classes` rows."""
    i64 = np.int64
    u64 = np.uint64
    return Classes(
        need_from=zeros(i64, classes), need_count=zeros(i64, classes), need_dimension=zeros(i64, 64),
        need_min=zeros(i64, 64), need_weight=zeros(i64, 64), demand=zeros(i64, classes, 4),
        labels=zeros(u64, classes, 4), kind=zeros(i64, classes), form=zeros(i64, classes),
        match_row=filled(i64, -1, classes), seen=zeros(i64, classes), task_type=zeros(i64, classes), tenant=zeros(i64, classes),
    )  # fmt: skip


def no_agents(agents: int) -> Agents:
    """Returns empty agent arrays with room for `agents` rows."""
    i64 = np.int64
    u64 = np.uint64
    u8 = np.uint8
    return Agents(
        capability=filled(np.int32, -1, agents, 4), learned=filled(np.int32, -1, agents, 4), outcomes=np.zeros((agents, 4)),
        worth=np.zeros((agents, 4)), total=zeros(i64, agents, 4), leased=zeros(i64, agents, 4),
        labels=zeros(u64, agents, 4), kinds=zeros(u64, agents, 4), placeable=zeros(u8, agents), epoch=zeros(i64, agents),
        load=zeros(np.int32, agents, 3), in_use=zeros(np.int32, agents, 3),
        node=zeros(i64, agents), rank=zeros(i64, agents),
        tasks=filled(i64, -1, agents), reserved_for=filled(i64, -1, agents), succeeded=zeros(i64, agents),
        failed=zeros(i64, agents), device_size=zeros(i64, agents, 4), device_from=zeros(i64, agents, 4),
        device_leased=zeros(i64, agents, 0), changed=zeros(i64, agents), most=zeros(i64, 4), node_total=zeros(i64, 4),
        node_leased=zeros(i64, 4), measured=filled(i64, -1, 4),
        version=zeros(i64, 1),
    )  # fmt: skip


def no_match(classes: int, agents: int) -> Match:
    """Returns an empty match cache with room for `classes` classes and `agents` agents."""
    i64 = np.int64
    u8 = np.uint8
    return Match(
        value=filled(np.int16, -1, k.MATCH_ROWS, agents), at=filled(i64, -1, k.MATCH_ROWS),
        success=zeros(np.int16, k.MATCH_ROWS, agents), records=zeros(i64, 0, 4),
        owner=filled(i64, -1, k.MATCH_ROWS), peer=filled(i64, -1, classes + 1), level=zeros(np.int32, 2, BLOCK),
        level_at=filled(i64, -1, 2), pair=zeros(i64, 2), weight=zeros(np.int32, 2), weighted=zeros(np.int32, BLOCK),
        fit=zeros(np.int16, k.MATCH_ROWS, 0), fit_at=zeros(i64, k.MATCH_ROWS, 0),
        mix=zeros(i64, 0), mix_weight=zeros(i64, 0), mix_able=zeros(u8, agents, 0),
    )  # fmt: skip


def no_scores(agents: int) -> Scores:
    """Returns an empty score cache with room for `agents` agents."""
    i64 = np.int64
    i32 = np.int32
    rows = k.SCORED_FORMS
    blocks = -(-agents // BLOCK)
    return Scores(
        value=zeros(i32, rows, agents), form=filled(i64, -1, rows), klass=zeros(i64, rows), spread=zeros(i32, agents),
        node=zeros(i32, agents), total=filled(i32, -1, blocks * BLOCK), top=zeros(i32, blocks),
        standings=zeros(i64, agents, k.TERMS + 1), seen=filled(i64, -1, agents), weights=zeros(i64, k.TERMS),
        rest=zeros(i64, k.TERMS), cell=zeros(i64, SCORED_CELLS),
    )  # fmt: skip


def aligned(array: NDArray[np.int32]) -> NDArray[np.int32]:
    """Returns a copy that is aligned to 64 bytes, because a vector load that spans two cache lines is 50% slower."""
    room = np.zeros(array.size + 16, np.int32)
    first = -room.ctypes.data % 64 // 4
    copy = room[first : first + array.size].reshape(array.shape)
    copy[:] = array
    return copy
