"""Tests that the list-append checker finds each planted anomaly, and none in a serial history."""

import random

import pytest

from tests.fault_suites.append import Append, Read, Txn, check, lost


def txn(*operations: Read | Append, at: int = 0, until: int = 1_000, outcome: str = "ok") -> Txn:
    """Builds a transaction. With the default times, all transactions overlap."""
    return Txn(at, until, outcome, operations)  # type: ignore[arg-type]


def a(element: int, key: str = "x") -> Append:
    return Append(key, element)


def r(*elements: int, key: str = "x") -> Read:
    return Read(key, elements)


BAD = {
    "G0": [txn(a(1), a(1, "y")), txn(a(2), a(2, "y")), txn(r(1, 2)), txn(r(2, 1, key="y"))],
    "G1a": [txn(a(1), outcome="fail"), txn(r(1))],
    "G1b": [txn(a(1), a(2)), txn(r(1))],
    "G1c": [txn(a(1), r(1, key="y")), txn(a(1, "y"), r(1))],
    "G-single": [txn(a(1), a(1, "y")), txn(r(), r(1, key="y")), txn(r(1))],
    "G2": [txn(r(), a(1, "y")), txn(r(key="y"), a(1)), txn(r(1), r(1, key="y"))],
    "G-single-realtime": [txn(a(1), until=10), txn(r(), at=20), txn(r(1), at=30)],
    "G0-realtime": [txn(a(1), until=10), txn(a(2), at=20), txn(r(2, 1), at=30)],
    "incompatible order": [txn(a(1)), txn(a(2)), txn(r(1, 2)), txn(r(2))],
    "internal": [txn(a(1)), txn(a(2), r(1)), txn(r(1, 2))],
    "garbage": [txn(r(7))],
    "duplicate": [txn(a(1)), txn(r(1, 1))],
}


@pytest.mark.parametrize("kind", BAD)
def test_each_planted_anomaly_is_found(kind: str) -> None:
    assert kind in {anomaly.kind for anomaly in check(BAD[kind])}


def test_an_append_that_is_read_before_it_is_made_is_found() -> None:
    assert [anomaly.kind for anomaly in check([txn(r(1), a(1))])] == ["internal"]


def test_a_lost_append_is_found() -> None:
    history = [txn(a(1)), txn(a(2), outcome="unknown"), txn(a(3), outcome="fail")]
    assert [anomaly.kind for anomaly in lost(history, {"x": []})] == ["lost"]
    assert lost(history, {"x": [1]}) == []


def serial(seed: int, count: int, *, torn: bool = False) -> list[Txn]:
    """Builds a serial history whose times overlap and in which some outcomes are unknown.

    With `torn`, one transaction reads its two lists from different points in time.
    """
    choice = random.Random(seed)
    lists: dict[str, list[int]] = {"x": [], "y": [], "z": []}
    history, element = [], 0
    for number in range(count):
        operations: list[Read | Append] = []
        outcome = choice.choice(["ok"] * 8 + ["unknown", "fail"])
        for _ in range(choice.randint(1, 4)):
            key = choice.choice("xyz")
            if choice.random() < 0.5:
                operations.append(Read(key, tuple(lists[key])))
                continue
            element += 1
            operations.append(Append(key, element))
            if outcome != "fail":
                lists[key].append(element)
        if outcome != "ok":
            operations = [operation for operation in operations if isinstance(operation, Append)]
        history.append(Txn(number * 10 - choice.randint(0, 50), number * 10 + choice.randint(1, 50), outcome, operations))
    if torn:
        first, second = tuple(lists["x"]), tuple(lists["y"])
        history.append(Txn(0, count * 20, "ok", [Read("x", first[:-1]), Read("y", (*second, element + 1))]))
        history.append(Txn(0, count * 20, "ok", [Append("x", element + 2), Append("y", element + 1)]))
        history.append(Txn(0, count * 20, "ok", [Read("x", (*first, element + 2))]))
    return history


@pytest.mark.parametrize("seed", range(20))
def test_a_serial_history_passes_and_a_torn_read_fails(seed: int) -> None:
    assert check(serial(seed, 400)) == []
    assert check(serial(seed, 400, torn=True))
