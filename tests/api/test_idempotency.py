"""Tests that a retry is recognised regardless of its field order, even if an earlier version stored its idempotency key."""

import contextlib
import json
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from taskquorum.common.ids import new_task_id
from taskquorum_server.features.tasks.idempotency import body_hash
from tests.support.old_hashes import hashing_bytes

from .real_node import Life, real_node

SUBMIT = "/tasks/distributed"
values = st.recursive(
    st.none() | st.booleans() | st.integers(0, 2) | st.text('ab1é😀"\\/\n\t\b\f\r\0', max_size=2),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text("abé", max_size=1), inner, max_size=3),
    max_leaves=5,
)


def reordered(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: reordered(value[name]) for name in reversed(value)}
    return [reordered(item) for item in value] if isinstance(value, list) else value


@seed(29)
@given(st.lists(values, min_size=20, max_size=20))
def test_hashes_are_equal_exactly_for_equal_values(samples: list[Any]) -> None:
    hashes = {json.dumps(value, sort_keys=True): body_hash(json.dumps(value).encode()) for value in samples}
    assert len(set(hashes.values())) == len(hashes)
    for value in samples:
        other = json.dumps(reordered(value), indent=1, ensure_ascii=False).replace("/", "\\/")
        assert body_hash(other.encode()) == hashes[json.dumps(value, sort_keys=True)]


def test_values_that_only_swap_places_have_different_hashes() -> None:
    texts = [b'{"a":1,"b":2}', b'{"a":2,"b":1}', b'{"a":"b"}', b'{"b":"a"}', b"[1,2]", b"[2,1]", b"[[1],2]", b"[[1,2]]", b"[12]"]
    assert len({body_hash(text) for text in texts}) == len(texts)


def test_the_stored_hash_never_changes() -> None:
    assert body_hash('{"a":[1,2.5,null],"é":{"b":true}}'.encode(), b"fork ") == "5d7442cb37852a1d6e2deb9a18757198"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Life]:
    async with real_node(tmp_path) as life:
        await life.join("taskquorum.steps", "taskquorum.journal")
        yield life


async def keyed_requests(node: Life) -> list[tuple[str, Any, dict[str, str]]]:
    """Returns a path, a body and headers for every way of sending a request that can be retried."""
    await node.ok("PUT", "/budgets/b", {"limits": {"tokens": 100}})
    running, ended = [await node.submit(budget="b", cost_estimate={"tokens": 1}) for _ in range(2)]
    attempt, last = await node.assign(running), await node.assign(ended)
    await node.ok("POST", f"/tasks/{ended}/steps", last | {"steps": [{"name": "s"}]})
    await node.ok("POST", f"/tasks/{ended}/complete", last)
    data = {"a": 1, "b": 2}
    task = {"task_type": "t", "task_data": data}
    with_header: list[tuple[str, Any]] = [
        (SUBMIT, task),
        (SUBMIT, {"name": "g", "tasks": [task, task]}),
        ("/txn", {"then": [{"submit": task}]}),
        (f"/tasks/{running}/expand", attempt | {"tasks": [task | {"cost_estimate": {"tokens": 1}}]}),
        (f"/tasks/{running}/spend", attempt | {"cost": {"tokens": 1}}),
        (f"/tasks/{running}/signals/s", data),
        (f"/tasks/{ended}/fork", {"from_step": 1, "task_data": data}),
    ]
    in_body: list[tuple[str, Any]] = [
        (SUBMIT, task | {"id": new_task_id()}),
        (SUBMIT, [task | {"idempotency_key": "item"}, task | {"id": new_task_id()}]),
        ("/txn", {"tenant": "other", "then": [{"submit": task | {"idempotency_key": "operation"}}]}),
    ]
    keyed = [(path, body, {"idempotency_key": f"k{at}"}) for at, (path, body) in enumerate(with_header)]
    return keyed + [(path, body, {}) for path, body in in_body]


def ids_in(answer: Any) -> list[str]:
    return re.findall(r'"id": "([^"]+)"', json.dumps(answer))


@pytest.mark.parametrize("is_row_old", [False, True])
async def test_every_route_recognises_a_retry(node: Life, is_row_old: bool) -> None:
    for path, body, headers in await keyed_requests(node):
        with hashing_bytes() if is_row_old else contextlib.nullcontext():
            first = await node.ok("POST", path, body, **headers)
        again = await node.ok("POST", path, body if is_row_old else reordered(body), **headers)
        assert ids_in(first) and ids_in(again) == ids_in(first), (path, first, again)


async def test_every_route_refuses_another_body_and_an_empty_key(node: Life) -> None:
    for path, body, headers in await keyed_requests(node):
        if headers:
            await node.ok("POST", path, body, **headers)
            other = json.dumps(body).replace('"b": 2', '"b": 3').replace('"tokens": 1', '"tokens": 2').encode()
            assert (await node.api.call("POST", path, other, **headers)).json["code"] == "idempotency_mismatch"
            empty = await node.api.call("POST", path, body, idempotency_key="")
            assert (empty.status, empty.json["field"]) == (422, "Idempotency-Key")
