"""Tests that a NumPy array keeps its type and shape wherever it is declared, and is a list everywhere else."""

from dataclasses import dataclass
from typing import Any

import numpy as np
import pytest
from numpy.typing import NDArray

from taskquorum import Dag
from taskquorum.common.typed_values import WrongTypeError, convert
from tests.support.fleet import fleet_of, sibling

pytestmark = pytest.mark.cluster

ARRAYS = {
    "matrix": np.arange(6, dtype=np.float32).reshape(2, 3) / 10,
    "transposed": np.arange(6, dtype=np.int16).reshape(2, 3).T,
    "strided": np.arange(10, dtype=np.uint64)[::3],
    "big-endian": np.arange(3, dtype=">i4"),
    "not finite": np.array([np.nan, np.inf], np.float16),
    "empty": np.zeros((0, 384), np.float32),
    "no dimension": np.array(True),
    "large": np.arange(1 << 19, dtype=np.float64).reshape(-1, 4),
}


@dataclass(frozen=True)
class Embedded:
    names: list[str]
    vectors: NDArray[np.float32]


def is_same(found, sent):
    return (found.dtype.name, found.shape) == (sent.dtype.name, sent.shape) and np.array_equal(found, sent, equal_nan=True)


async def echo(ctx, array: np.ndarray) -> np.ndarray:
    return array


@pytest.mark.parametrize("name", ARRAYS)
async def test_an_array_is_data_a_result_and_a_steps_result(shared, name):
    async def job(ctx, array: np.ndarray) -> np.ndarray:
        recorded = await ctx.step("load", lambda: array, returns=np.ndarray, match=None)
        recorded[...] = recorded
        return await ctx.call(sibling(ctx, "echo", recorded), returns=np.ndarray)

    async with fleet_of(shared, job, echo, typed=True) as fleet:
        state = await fleet.run("job", ARRAYS[name])
    assert is_same(state.result_as(np.ndarray), ARRAYS[name])


@pytest.mark.parametrize("rows", [2, 50_000])
async def test_arrays_inside_a_result_reach_a_dependent_task_and_pass_through_it(shared, rows):
    vectors = np.random.default_rng(1).random((rows, 384), np.float32)

    async def embed(ctx, data) -> Embedded:
        return Embedded(["a"], vectors)

    async def index(ctx, data) -> dict[str, np.ndarray]:
        return {"first": convert(ctx.inputs["embed"], Embedded).vectors[:1_000]}

    async def relay(ctx, data):
        return ctx.inputs["index"]

    async with fleet_of(shared, embed, index, relay, typed=True) as fleet:
        dag = Dag()
        before = []
        for name in ("embed", "index", "relay"):
            before = [dag.add(fleet.task(name, name=name), after=before)]
        state = await fleet.client.submit(dag, wait=True)
    assert is_same(convert(state.result["relay"]["first"], np.ndarray), vectors[:1_000])


async def test_a_function_that_declares_no_array_gets_and_returns_lists(shared):
    async def plain(ctx, data):
        return [data, await ctx.step("ones", np.ones, 2), np.arange(2)]

    async def listed(ctx, rows: list[list[int]]):
        return rows

    async with fleet_of(shared, plain, listed, typed=True) as fleet:
        data = {"rows": ARRAYS["transposed"], "others": [ARRAYS["empty"], ARRAYS["no dimension"]]}
        rows = [[0, 3], [1, 4], [2, 5]]
        assert (await fleet.run("plain", data)).result == [{"rows": rows, "others": [[], True]}, [1.0, 1.0], [0, 1]]
        assert (await fleet.run("listed", ARRAYS["transposed"])).result == rows


async def test_the_declared_type_of_the_items_is_checked(shared):
    async def narrow(ctx, array: NDArray[np.float32]) -> NDArray[np.float32]:
        return array if array[0] else array.astype(np.float64)

    async with fleet_of(shared, narrow, typed=True) as fleet:
        states = [await fleet.run("narrow", data) for data in (np.ones(1), [0], ["a"], [0.5])]
    codes = [state.error["code"] for state in states[:3]]
    assert codes == ["data_wrong_type", "result_wrong_type", "data_wrong_type"]
    assert is_same(states[3].result_as(np.ndarray), np.array([0.5], np.float32))


@dataclass
class Batch:
    vectors: np.ndarray
    size: tuple[int, int]
    others: dict[str, Any]

    def __post_init__(self):
        if self.vectors.shape != tuple(self.size):
            raise ValueError("the size is wrong")


async def test_a_class_checks_its_real_array_and_gets_lists_for_the_undeclared_ones(shared):
    async def again(ctx, batch: Batch) -> Batch:
        assert batch.others == {"ones": [1.0]}
        return Batch(batch.vectors, np.array(batch.size), {"ones": np.ones(1)})

    async with fleet_of(shared, again, typed=True) as fleet:
        state = await fleet.run("again", Batch(ARRAYS["matrix"], np.array([2, 3]), {"ones": np.ones(1)}))
    batch = state.result_as(Batch)
    assert (is_same(batch.vectors, ARRAYS["matrix"]), batch.size, batch.others) == (True, (2, 3), {"ones": [1.0]})


async def test_stored_data_with_an_array_can_be_edited_and_submitted_again(shared):
    async def plain(ctx, data):
        return data

    async with fleet_of(shared, plain) as fleet:
        stored = (await fleet.client.get((await fleet.run("plain", {"k": 1, "v": np.arange(2)})).id))["task_data"]
        assert (await fleet.run("plain", stored | {"k": stored["k"] + 1})).result == {"k": 2, "v": [0, 1]}


async def test_a_fork_gets_the_type_of_its_new_data(shared):
    async with fleet_of(shared, echo, typed=True) as fleet:
        fork = await fleet.client.fork((await fleet.run("echo", ARRAYS["matrix"], reuse="v1")).id, data=ARRAYS["not finite"])
        state = await fleet.client.wait(fork["id"])
    assert is_same(state.result_as(np.ndarray), ARRAYS["not finite"])


async def test_equal_arrays_are_reused(shared):
    async with fleet_of(shared, echo, typed=True) as fleet:
        large = ARRAYS["large"]
        states = [await fleet.run("echo", array, reuse="v1") for array in (large, large.copy(), large.reshape(-1, 2))]
    assert ["reused_from" in state.raw for state in states] == [False, True, False]
    assert is_same(states[1].result_as(np.ndarray), large)


@pytest.mark.parametrize("value", [[1.5], [300], [[1], [1, 2]], [None], {"$taskquorum.array": "|O", "shape": [], "data": ""}])
def test_a_value_that_would_change_is_refused(value):
    with pytest.raises(WrongTypeError, match="expected an array"):
        convert(value, NDArray[np.int8])
