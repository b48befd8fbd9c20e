"""Compiles the placement kernels unless they are already compiled: `python -m taskquorum_server.scheduling.warmup`.

The sample batches in this file must reach every kernel that Python code calls, because only those get a compiled entry point.
"""

from __future__ import annotations

import os
import sys
import time

import numpy as np
from numpy.typing import NDArray

from taskquorum.common.process import end_with_parent
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.explain import explain
from taskquorum_server.scheduling.feed import ArrayBatch, column
from taskquorum_server.scheduling.kernels import (
    feedback_kernels,
    flow_kernels,
    gang_kernels,
    group_kernels,
    library,
    limit_kernels,
    pace_kernels,
    prebuilt,
)
from taskquorum_server.scheduling.kernels.jit import use_machine_code
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.slice_optimizer import by_sizes


def _ids(*numbers: int) -> NDArray[np.uint64]:
    """Returns sample task ids, each as two 64-bit words."""
    return np.repeat(np.array(numbers, np.uint8), 16).view(np.uint64)


class _WarmupBatch(ArrayBatch):
    """Sample batch with one agent, one finished attempt and two ready tasks, one of which excludes the agent."""

    reset = True
    op = np.array([1, 1, 3, 4], np.uint8)
    task = _ids(1, 2, 3, 3)
    epoch = np.zeros(4, np.uint32)
    klass = np.zeros(4, np.uint32)
    agent = np.zeros(4, np.uint32)
    priority = np.zeros(4, np.int32)
    order = np.arange(4, dtype=np.uint64)
    position = np.zeros(4, np.uint32)
    ready_us = np.zeros(4, np.uint64)
    tenant = np.zeros(4, np.uint32)
    unit = np.array([0, 1, 0, 0], np.uint32)
    deadline_us = np.array([0, 9, 0, 0], np.uint64)
    limit = gang = np.zeros(4, np.uint32)
    flags = np.zeros(4, np.uint16)
    stepped_task = _ids(3)
    stepped_flags = np.zeros(1, np.uint16)
    limits = gangs = b""
    expected_us = np.zeros(4, np.uint64)
    run_us = np.array([0, 0, 0, 1000], np.uint64)
    success = np.array([0, 0, 0, 1], np.uint8)
    quality_bp = np.full(4, -1, np.int16)
    size_hint = np.array([0, 8, 8, 8], np.uint64)
    load_agent = np.zeros(1, np.uint32)
    load_bp = np.zeros(3, np.uint16)
    weights = np.array(k.WEIGHTS, np.uint16)
    share_tenant = share_weight = np.ones(1, np.uint32)
    load_age_ms = np.zeros(1, np.uint32)
    progress_task = _ids(3)
    progress_bp = np.ones(1, np.uint16)
    progress_flags = np.zeros(1, np.uint8)
    classes = b'[{"klass":0,"task_type":"t","capabilities":[["c",1,1000]],"resources":[["slots",1]],"labels":[]}]'
    agents = (
        b'[{"agent":0,"agent_id":"a","agent_epoch":1,"node_id":"n","placeable":true,"capabilities":[["c",5000]],'
        b'"resources":[["slots",4]]}]'
    )
    graphs_ended = np.zeros(0, np.uint32)
    graphs = b'[{"unit":1,"tasks":[[0,0],[1,0]],"edges":[[0,1]],"expected_us":[[0,1000],[1,1000]]}]'
    excluded = b'[["' + b"01" * 16 + b'",["a"]]]'


class _SliceBatch(_WarmupBatch):
    """Sample batch that exercises `slice_optimizer`, with three tasks of different classes and two agents with devices.

    One task fills its agent, so that the tasks compete for capacity. The batch's fourth change removes an unknown task.
    """

    op = np.array([1, 1, 1, 2], np.uint8)
    klass = np.array([0, 1, 2, 0], np.uint32)
    task = _ids(1, 2, 3, 4)
    unit = np.zeros(4, np.uint32)
    deadline_us = run_us = np.zeros(4, np.uint64)
    progress_task = _ids()
    progress_flags = np.zeros(0, np.uint8)
    progress_bp = np.zeros(0, np.uint16)
    classes = (
        b'[{"klass":0,"task_type":"t","resources":[["slots",1],["memory_mb",1]]},'
        b'{"klass":1,"task_type":"t","resources":[["slots",1],["memory_mb",2]]},'
        b'{"klass":2,"task_type":"t","resources":[["slots",1],["gpu",1]]}]'
    )
    agents = b",".join(
        b'{"agent":%d,"agent_id":"%d","agent_epoch":1,"placeable":true,"resources":'
        b'[["slots",3],["memory_mb",2],["gpu",2],["gpu/device",1]]}' % (i, i)
        for i in (0, 1)
    ).join((b"[", b"]"))
    graphs = excluded = b""


class _FullAgentsBatch(_WarmupBatch):
    """Sample batch with two full agents, one task that is already prefetched, and one task for the other agent to prefetch."""

    op = np.array([3, 3, 1, 1], np.uint8)
    task = _ids(1, 2, 3, 4)
    agent = np.array([0, 1, 0, 0], np.uint32)
    flags = np.array([0, 0, 12, 4], np.uint16)
    unit = np.zeros(4, np.uint32)
    deadline_us = run_us = np.zeros(4, np.uint64)
    progress_task = _ids()
    progress_flags = np.zeros(0, np.uint8)
    progress_bp = np.zeros(0, np.uint16)
    agents = b",".join(
        b'{"agent":%d,"agent_id":"%d","agent_epoch":1,"placeable":true,"capabilities":[["c",5000]],"resources":[["slots",1]],'
        b'"prefetch":1}' % (i, i)
        for i in (0, 1)
    ).join((b"[", b"]"))
    graphs = excluded = b""


class _FreedAgentBatch(_FullAgentsBatch):
    """Sample batch that follows `_FullAgentsBatch` and frees a slot on one of the agents."""

    reset = False
    op = np.array([4], np.uint8)
    task = _ids(1)
    epoch = klass = agent = position = tenant = unit = limit = gang = np.zeros(1, np.uint32)
    priority = np.zeros(1, np.int32)
    order = ready_us = deadline_us = expected_us = run_us = size_hint = np.zeros(1, np.uint64)
    flags = np.zeros(1, np.uint16)
    success = np.zeros(1, np.uint8)
    quality_bp = np.full(1, -1, np.int16)
    classes = agents = b""


def warm() -> float:
    """Switches to the compiled kernels, calls each of them, and returns the elapsed seconds.

    It takes minutes if the kernels have not been compiled yet.
    """
    started = time.monotonic()
    use_machine_code()
    call_all_kernels()
    return time.monotonic() - started


def call_all_kernels() -> None:
    """Calls every kernel by running the sample batches through temporary policies."""
    policy = Policy()
    policy.apply(_WarmupBatch(), 0)
    decisions = policy.decide(0)
    assert decisions is not None and len(decisions) == 1, "kernel warm-up should place exactly one task; please report this bug"
    policy.requeue(decisions)
    explain(decisions.task_ids, "t", {}, 1)(policy, 0)
    policy.warm_up()
    _call_remaining_kernels(policy)
    policy.decide(k.SLACK_PAUSE_US)
    policy.expire(k.PENDING_US + 1)
    policy.view.ensure_tasks(10_000)
    policy.view.predictor.forecast(0, 0)
    policy = Policy()
    policy.apply(_SliceBatch(), 0)
    decisions = policy.decide(0)
    assert decisions is not None and len(decisions) == 3, "kernel warm-up should place three tasks; please report this bug"
    agents = np.frombuffer(decisions.agents, np.uint32).astype(np.int64)
    picks = np.arange(3)
    view = policy.view
    pace_kernels.would_make_room(view.tasks, view.fleet.classes, view.fleet.agents, 0, decisions.rows[:1])
    by_sizes(policy.view, decisions.rows, picks, 3, agents, np.zeros((3, k.TERMS), np.int16))
    policy.view.predictor.forecast(0, 0)
    policy = Policy()
    policy.apply(_FullAgentsBatch(), 0)
    found = None if policy.decide(k.DURATION_US) is not None else policy.prefetch(k.DURATION_US)
    assert found is not None and len(found) == 1, "kernel warm-up should prefetch one task; please report this bug"
    policy.apply(_FreedAgentBatch(), k.DURATION_US)
    decisions = policy.decide(k.DURATION_US)
    assert decisions is not None and len(decisions) == 1, "kernel warm-up should recall one task; please report this bug"


def _call_remaining_kernels(policy: Policy) -> None:
    """Calls the kernels that the sample batches do not reach, including two that only the benchmarks call from Python."""

    def ones(*shape: int) -> NDArray[np.int64]:
        return np.ones(shape, np.int64)

    feedback_kernels.pair_row(-ones(1), 0, False, ones(1))
    group_kernels.stepped(ones(1), k.ESTIMATE_STEPS)
    limit_kernels.opens_at(policy.view.shares.limits, 0, 0)
    gang_kernels.list_members(policy.view.tasks, policy.view.queue, 0, ones(1))
    gang_kernels.are_limits_open(policy.view.tasks, policy.view.queue, policy.view.shares.limits, ones(0), 0)
    group_kernels.shuffled(column(_WarmupBatch(), "task").reshape(-1, 2))
    flow_kernels.assign(ones(1, 1), ones(1), ones(1), ones(1), k.FLOW_WORK, 0 * ones(1, 1), 0 * ones(1, 1), 0 * ones(1))


def main() -> None:
    """Compiles the kernels under a file lock, so that only the first of several nodes on a machine does the work."""
    if "--background" in sys.argv:
        end_with_parent()
        os.nice(10)
    started = time.monotonic()
    if library.load() is None:
        with prebuilt.compiling() as directory:
            if library.load() is None:
                from taskquorum_server.scheduling.kernels.compilation import compile_into

                compile_into(directory, call_all_kernels)
    print(f"kernels ready after {time.monotonic() - started:.1f} s")


if __name__ == "__main__":
    main()
