"""Tests that interpreted and compiled kernels make the same decisions, and that a running node can switch to compiled ones."""

import functools
import queue
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch
from test_policy import histories, pairs

from taskquorum_server.scheduling import kernel_loading
from taskquorum_server.scheduling.kernel_loading import KernelLoader
from taskquorum_server.scheduling.kernels import jit, match_kernels, pair_kernels, prebuilt
from taskquorum_server.scheduling.policy import Policy

SECOND = 1_000_000


@pytest.fixture(autouse=True)
def overflow_is_intended() -> Iterator[None]:
    with np.errstate(over="ignore"):
        yield


def decide(batches: list[FakeBatch], interpreted_until: int) -> list[object]:
    """Returns the decisions after each batch, switching to compiled kernels at batch number `interpreted_until`."""
    if interpreted_until and not jit.is_interpreted():
        jit.use_interpreter()
    policy, decided = Policy(), []
    for turn, batch in enumerate(batches):
        if turn >= interpreted_until and jit.is_interpreted():
            jit.use_machine_code()
        policy.apply(batch, (turn + 1) * 3 * SECOND)
        decided.append(pairs(policy.decide((turn + 1) * 3 * SECOND)))
        prefetched = policy.prefetch((turn + 1) * 3 * SECOND)
        decided.append(None if prefetched is None else (prefetched.task_ids, prefetched.agents))
    return decided


@settings(max_examples=25, deadline=None)
@given(histories(), st.integers(1, 7))
def test_interpreter_and_machine_code_decide_alike(batches: list[FakeBatch], switched_at: int) -> None:
    compiled = decide(batches, 0)
    assert decide(batches, len(batches)) == compiled
    assert decide(batches, switched_at) == compiled


@settings(max_examples=50, deadline=None)
@given(st.integers(1, 6), st.integers(0, 1 << 32))
def test_interpreted_weighted_sums_match_the_vector_instruction(count: int, seed: int) -> None:
    random = np.random.default_rng(seed)

    def halves(*shape: int) -> np.ndarray:
        return random.integers(-3000, 10_000, (*shape[:-1], 2 * shape[-1]), np.int16).view(np.int32)

    pairs_, weights = halves(8, 2 * pair_kernels.BLOCK), halves(count)
    rows = random.integers(0, 8, count)
    found = []
    for weigh in (pair_kernels.weigh_block, vector_instruction()):
        sums = np.zeros(2 * pair_kernels.BLOCK, np.int32)
        weigh(pairs_, weights, rows, count, pair_kernels.BLOCK, sums)
        found.append(sums.tolist())
    assert found[0] == found[1]


@functools.cache
def vector_instruction() -> Callable[..., None]:
    """Returns a compiled wrapper for the intrinsic, which Python cannot call directly."""
    from numba import njit

    from taskquorum_server.scheduling.kernels.pair_intrinsic import weigh_block

    return njit(lambda *given: weigh_block(given[0], given[1], given[2], given[3], given[4], given[5]))


@pytest.fixture
def compiler(monkeypatch: pytest.MonkeyPatch) -> Iterator[queue.Queue]:
    """Simulates a machine without compiled kernels. The compiler runs until the test puts its exit code into the queue."""
    exit_codes: queue.Queue = queue.Queue()
    files, found = prebuilt.files(), []

    def run(command: list[str], **options: object) -> subprocess.CompletedProcess:
        code = exit_codes.get(timeout=60)
        found.extend(files if code == 0 else [])
        return subprocess.CompletedProcess(command, code, "", "Traceback\nPermissionError: no directory is writable\n")

    jit.use_interpreter()
    monkeypatch.setattr(prebuilt, "files", lambda: found)
    monkeypatch.setattr(subprocess, "run", run)
    yield exit_codes
    join_compilers()


def compilers() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == "taskquorum-kernels"]


def join_compilers() -> None:
    for thread in compilers():
        thread.join(60)


@pytest.mark.parametrize("on_demand", [False, True])
def test_existing_machine_code_is_used_from_the_first_decision(on_demand: bool) -> None:
    jit.use_interpreter()
    KernelLoader(lambda: None, on_demand).before_turn()
    assert not jit.is_interpreted() and not compilers()


def test_machine_code_takes_over_once_it_is_compiled(compiler: queue.Queue) -> None:
    woken = threading.Event()
    loader = KernelLoader(woken.set)
    loader.before_turn()
    assert jit.is_interpreted()
    compiler.put(0)
    assert woken.wait(60) and jit.is_interpreted(), "only the policy thread may switch, between two decisions"
    loader.before_turn()
    assert not jit.is_interpreted() and match_kernels.match_mix.__wrapped__ in jit.KERNELS


def test_a_small_cluster_compiles_only_when_it_is_busy(compiler: queue.Queue) -> None:
    woken = threading.Event()
    loader = KernelLoader(woken.set, on_demand=True)
    loader.after_turn(0.01)
    assert not compilers()
    loader.after_turn(10 * kernel_loading.BUSY_S)
    compiler.put(0)
    assert woken.wait(60)


def test_the_kernels_stay_interpreted_and_the_reason_is_logged_if_compilation_fails(
    compiler: queue.Queue, caplog: pytest.LogCaptureFixture
) -> None:
    loader = KernelLoader(lambda: None)
    compiler.put(1)
    join_compilers()
    loader.after_turn(10 * kernel_loading.BUSY_S)
    loader.before_turn()
    assert jit.is_interpreted() and not compilers() and "no directory is writable" in caplog.text
