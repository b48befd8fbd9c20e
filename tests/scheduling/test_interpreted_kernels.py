"""A node decides with interpreted kernels until it has machine code: both decide alike, and one takes over from the other."""

import gc
import logging
import subprocess
import sys
import threading
import types
from collections.abc import Iterator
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
def machine_code_afterwards() -> Iterator[None]:
    with np.errstate(over="ignore"):
        yield
    if jit.is_interpreted():
        jit.use_machine_code()


def decide(batches: list[FakeBatch], interpreted_until: int) -> list[object]:
    """The decisions after each batch; from the given one on by machine code."""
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
def test_weighted_sums_of_pairs_are_those_of_the_instruction(count: int, seed: int) -> None:
    random = np.random.default_rng(seed)

    def halves(*shape: int) -> np.ndarray:
        return random.integers(-3000, 10_000, (*shape[:-1], 2 * shape[-1]), np.int16).view(np.int32)

    pairs_, weights = halves(8, 2 * pair_kernels.BLOCK), halves(count)
    rows = random.integers(0, 8, count)
    found = []
    for use in (jit.use_interpreter, jit.use_machine_code):
        use()
        sums = np.zeros(2 * pair_kernels.BLOCK, np.int32)
        _weigh(pairs_, weights, rows, count, sums)
        found.append(sums.tolist())
    assert found[0] == found[1]


def _weigh(table: np.ndarray, weights: np.ndarray, rows: np.ndarray, count: int, sums: np.ndarray) -> None:
    """The instruction exists in compiled code alone."""
    if jit.is_interpreted():
        return pair_kernels.weigh_block(table, weights, rows, count, pair_kernels.BLOCK, sums)
    from numba import njit

    weigh, start = pair_kernels.weigh_block, pair_kernels.BLOCK
    return njit(lambda *given: weigh(given[0], given[1], given[2], given[3], start, given[4]))(table, weights, rows, count, sums)


class Wakes:
    def __init__(self) -> None:
        self.woken = threading.Event()

    def __call__(self) -> None:
        self.woken.set()


def test_machine_code_takes_over_once_it_is_loaded() -> None:
    jit.use_interpreter()
    gc.unfreeze()
    wake = Wakes()
    loader = KernelLoader(wake)
    assert wake.woken.wait(60) and jit.is_interpreted(), "the policy thread itself takes it, between two decisions"
    loader.before_turn(0)
    assert gc.get_freeze_count() > 0, "full collections skip what was loaded"
    gc.unfreeze()
    assert not jit.is_interpreted() and isinstance(match_kernels.match_mix, type(match_kernels.match_row))


TAKE_OVER = """
import sys, threading
from taskquorum_server.scheduling import kernel_loading, warmup
from taskquorum_server.scheduling.kernels import jit

def read_here(event, arguments):
    if event == "open" and str(arguments[0]).endswith(".nbc"):
        readers.add(threading.current_thread().name)

readers, loaded, rounds = set(), threading.Event(), 0
sys.addaudithook(read_here)
loader = kernel_loading.KernelLoader(loaded.set)
while not loaded.is_set() and rounds < 10_000:
    warmup.call_all_kernels()
    rounds += 1
loader.before_turn(0)
warmup.call_all_kernels()
print(rounds > 0, jit.is_interpreted(), *readers)
"""


def test_the_policy_thread_decides_while_machine_code_is_read_and_reads_none() -> None:
    done = subprocess.run([sys.executable, "-c", TAKE_OVER], capture_output=True, text=True, timeout=100, check=False)
    assert done.stdout.split() == ["True", "False", "taskquorum-kernels"], done.stderr


def test_a_small_cluster_loads_it_only_when_it_is_busy() -> None:
    jit.use_interpreter()
    wake = Wakes()
    loader = KernelLoader(wake, on_demand=True)
    loader.after_turn(0.01)
    loader.before_turn(3)
    assert loader._preparing is None
    loader.after_turn(10 * kernel_loading.BUSY_S)
    assert wake.woken.wait(60)


def test_without_a_compiler_it_stays_interpreted_and_says_why(monkeypatch, caplog: pytest.LogCaptureFixture) -> None:
    jit.use_interpreter()
    monkeypatch.setattr(prebuilt, "available", lambda: False)
    failed = subprocess.CompletedProcess([], 1, "", "Traceback\nRuntimeError: no locator available\n")
    monkeypatch.setattr(kernel_loading, "subprocess", types.SimpleNamespace(
        run=lambda *given, **options: failed, DEVNULL=None, TimeoutExpired=subprocess.TimeoutExpired))  # fmt: skip
    with caplog.at_level(logging.WARNING, "taskquorum.policy"):
        loader = KernelLoader(Wakes())
        assert loader._preparing is not None
        loader._preparing.join(10)
    loader.before_turn(10_000)
    assert jit.is_interpreted() and "no locator available" in caplog.text
