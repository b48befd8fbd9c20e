"""Tests that an array of tasks without options gives the same commands whether or not their objects are created."""

import contextlib
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from taskquorum.common.ids import new_task_id
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.plain_arrays import BYTES_MAX, PlainArray
from taskquorum_server.node.commands import encode_all
from tests.api.real_node import real_node
from tests.support.old_hashes import hashing_bytes

names = st.text('ab%"\\é\n', min_size=1, max_size=4)
data = st.none() | st.integers(-9, 9) | names | st.dictionaries(names, st.lists(names, max_size=2), max_size=2)
tasks = st.fixed_dictionaries({"task_type": names}, optional={"task_data": data})


@seed(34)
@given(st.lists(tasks, min_size=1, max_size=5), st.none() | names)
def test_the_commands_equal_those_of_separately_converted_items(array: list[dict[str, Any]], tenant: str | None) -> None:
    bodies = [msgspec.json.encode({**task, "id": new_task_id().upper()}) for task in array]
    expected = [item for item in normalize.batch(bodies, None, tenant) if isinstance(item, normalize.Submit)]
    plain = PlainArray.decode(bodies, tenant)
    assert plain is not None
    assert plain.encoded() == encode_all([item.command for item in expected])
    assert plain.items() == expected


def test_generated_ids_stay_the_same_and_a_command_that_was_read_is_encoded_from_its_object() -> None:
    plain = PlainArray.decode([b'{"task_type":"t"}'] * 2, None)
    assert plain is not None
    assert plain.encoded() == encode_all(plain)
    assert plain[0].tasks[0].id != plain[1].tasks[0].id
    assert plain.encoded() is None


@pytest.mark.parametrize(
    "body",
    [
        b'{"task_type":"t","priority":1}',
        b'{"task_type":""}',
        b'{"task_type":"a\\u0000"}',
        b'{"task_type":"t","id":"x"}',
        b'{"task_type":"t","task_data":1e999}',
        b'{"task_type":"t","task_data":"\xff"}',
        pytest.param(b'{"task_type":"t","task_data":"%b"}' % (b"x" * BYTES_MAX), id="large"),
        b"{",
    ],
)
def test_an_array_with_any_other_item_is_left_to_the_general_conversion(body: bytes) -> None:
    assert PlainArray.decode([b'{"task_type":"t"}', body], None) is None


@pytest.mark.parametrize("are_rows_old", [False, True])
async def test_new_retried_and_conflicting_items_each_get_their_own_response(tmp_path: Path, are_rows_old: bool) -> None:
    retried, changed, new = ({"task_type": "t", "id": new_task_id(), "task_data": at} for at in range(3))
    async with real_node(tmp_path) as node:
        await node.join()
        with hashing_bytes() if are_rows_old else contextlib.nullcontext():
            first = await node.ok("POST", "/tasks/distributed", [retried, changed])
        second = await node.ok("POST", "/tasks/distributed", [retried, changed | {"task_data": "other"}, new])
        stored = await node.ok("GET", f"/tasks/distributed/{changed['id']}")
    last = stored["revision"]
    items = [{"id": task["id"], "status": "ready", "revision": last - 1 + at} for at, task in enumerate((retried, changed))]
    assert first == {"items": items, "revision": last}
    assert [(item["id"], item["status"]) for item in second["items"][::2]] == [(task["id"], "ready") for task in (retried, new)]
    assert (second["items"][1]["error"]["status"], stored["task_data"]) == (409, 1)
