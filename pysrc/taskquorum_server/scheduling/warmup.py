"""Compiles or loads every placement kernel by a run on sample batches: `python -m taskquorum_server.scheduling.warmup`."""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from taskquorum.common.process import end_with_parent
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.explain import explain
from taskquorum_server.scheduling.feed import ArrayBatch
from taskquorum_server.scheduling.kernels import group_kernels, match_kernels, prebuilt
from taskquorum_server.scheduling.kernels.jit import use_machine_code
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.slice_optimizer import by_sizes


def _ids(*numbers: int) -> NDArray[np.uint64]:
    """Task ids, two words each."""
    return np.repeat(np.array(numbers, np.uint8), 16).view(np.uint64)


class _WarmupBatch(ArrayBatch):
    """A batch that makes every kernel compile: two tasks, one of them with an excluded agent, one agent, one finish."""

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
    flags = np.zeros(4, np.uint8)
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
    """Three tasks of three classes and two agents with devices: a decision for several tasks together, as one of them fills
    its agent. The fourth row removes an unknown task."""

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
    """Two agents without a free slot, a task that one of them has prefetched, and one for the other."""

    op = np.array([3, 3, 1, 1], np.uint8)
    task = _ids(1, 2, 3, 4)
    agent = np.array([0, 1, 0, 0], np.uint32)
    flags = np.array([0, 0, 12, 4], np.uint8)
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
    """One of the two agents has a free slot."""

    reset = False
    op = np.array([4], np.uint8)
    task = _ids(1)
    epoch = klass = agent = position = tenant = unit = limit = gang = np.zeros(1, np.uint32)
    priority = np.zeros(1, np.int32)
    order = ready_us = deadline_us = expected_us = run_us = size_hint = np.zeros(1, np.uint64)
    flags = success = np.zeros(1, np.uint8)
    quality_bp = np.full(1, -1, np.int16)
    classes = agents = b""


def warm() -> float:
    """Uses machine code from now on: compiles every kernel, or loads it from numba's cache; the seconds it took.

    The first time on a machine takes minutes, and holds the GIL; later ones take about a second.
    """
    started = time.monotonic()
    use_machine_code()
    call_all_kernels()
    return time.monotonic() - started


def call_all_kernels() -> None:
    """Decides on sample batches, with policies of its own."""
    policy = Policy()
    policy.apply(_WarmupBatch(), 0)
    decisions = policy.decide(0)
    assert decisions is not None and len(decisions) == 1, "the rehearsal places the task without exclusions"
    policy.requeue(decisions)
    explain(decisions.task_ids, "t", {}, 1)(policy, 0)
    policy.warm_up()
    group_kernels.stepped(np.ones(1, np.int64), k.ESTIMATE_STEPS)
    policy.decide(k.SLACK_PAUSE_US)
    policy.expire(k.PENDING_US + 1)
    policy.view.ensure_tasks(10_000)
    policy.view.predictor.forecast(0, 0)
    policy = Policy()
    policy.apply(_SliceBatch(), 0)
    decisions = policy.decide(0)
    assert decisions is not None and len(decisions) == 3, "the rehearsal places all tasks in one slice"
    agents, picks = np.frombuffer(decisions.agents, np.uint32).astype(np.int64), np.arange(3)
    by_sizes(policy.view, -1, decisions.rows, picks, 3, agents, np.zeros((3, k.TERMS), np.int16))
    policy.view.predictor.forecast(0, 0)
    policy = Policy()
    policy.apply(_FullAgentsBatch(), 0)
    found = None if policy.decide(k.DURATION_US) is not None else policy.prefetch(k.DURATION_US)
    assert found is not None and len(found) == 1, "the rehearsal fetches a task ahead"
    policy.apply(_FreedAgentBatch(), k.DURATION_US)
    decisions = policy.decide(k.DURATION_US)
    assert decisions is not None and len(decisions) == 1, "the rehearsal recalls a task"


def main() -> None:
    """Nodes of one machine take turns, so that only the first compiles."""
    if "--background" in sys.argv:
        end_with_parent()
        os.nice(10)
    import numba

    use_machine_code()
    with prebuilt.compiling(Path(cast(Any, match_kernels.match_row).stats.cache_path), numba.__version__):
        print(f"kernels ready after {warm():.1f} s")


if __name__ == "__main__":
    main()
