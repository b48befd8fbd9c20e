"""Tests that commands such as `get` find a task by the shortened id shown in tables, and print its status first."""

from typing import Any

import msgspec
import pytest

from taskquorum.common.protocol import READY

from .fake import Api
from .test_submit_files import run

IDS = ["019b4a3f-5c00-7000-8000-00000000aaaa", "019b4a3f-5d00-7000-8000-00000000bbbb"]


@pytest.fixture
def tasks(api: Api) -> None:
    def listed(query: bytes) -> tuple[int, bytes, str | None, int | None]:
        return 9, msgspec.json.encode([{"id": task_id} for task_id in IDS]), None, None

    api.native.tasks = listed  # type: ignore[method-assign]
    for task_id in IDS:
        api.native.put_task(task_id, READY)


@pytest.mark.usefixtures("tasks")
@pytest.mark.parametrize(
    ("given", "code", "said"),
    [
        ("0000aaaa", 0, IDS[0]),
        ("019b4a3f-5d", 0, IDS[1]),
        (IDS[1].upper(), 0, IDS[1]),
        ("019b4a3f", 1, f"2 tasks have an id that begins or ends with 019b4a3f: {', '.join(IDS)}"),
        ("0000cccc", 1, "no task has an id that begins or ends with 0000cccc"),
        ("nightly", 1, "the task id must be a UUID of 36 characters, got 'nightly'"),
    ],
)
async def test_a_task_is_found_by_a_part_of_its_id(api: Api, given: str, code: int, said: str) -> None:
    found = await run(api, "get", given)
    assert found[0] == code and said in found[1] + found[2]


async def test_the_status_comes_before_long_data(api: Api) -> None:
    task: dict[str, Any] = {"id": IDS[0], "task_data": "x" * 20_000, "task_type": "t", "status": "failed", "error": {"code": "c"}}
    api.native.shown[bytes.fromhex(IDS[0].replace("-", ""))] = msgspec.json.encode(task)
    _, out, _ = await run(api, "get", IDS[0])
    names = [line.split("\t")[0] for line in out.splitlines()]
    assert (names[:3], names[-1]) == (["id", "status", "error"], "task_data")
    assert "x" * 20_000 in out
