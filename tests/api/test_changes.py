"""Tests the /tasks/changes stream, which sends the current state of each task that changes."""

import asyncio
import json
from typing import Any

from taskquorum.common.ids import new_task_id, uuid_bytes
from taskquorum_server.features.tasks.rows import TaskRow

from .fake import Api, read_head

TEXTS = {"task_type": "t", "status": "ready", "tenant": "default"}
COLUMNS = dict.fromkeys(TaskRow.__struct_fields__) | TEXTS | {"dependencies": [], "priority": 0, "retry_count": 0}


def put(api: Api, *task_ids: str, **columns: Any) -> None:
    """Stores tasks in the fake node. Each has a `result` field, which the stream must omit."""
    for task_id in task_ids:
        shown = COLUMNS | {"id": task_id, "result": [1]} | columns
        api.native.shown[uuid_bytes(task_id)] = json.dumps(shown).encode()


def change(api: Api, revision: int, *events: tuple[str, str]) -> None:
    """Appends a revision with the given (event type, task id) pairs."""
    rows = [
        {"kind": "task", "type": kind, "id": task_id, "at": "then", "object": {"status": "failed"}} for kind, task_id in events
    ]
    api.native.rows.append((revision, json.dumps(rows).encode()))


async def messages(reader: asyncio.StreamReader, count: int) -> list[tuple[int, Any]]:
    """Reads the next `count` messages and returns them with their event ids."""
    found: list[tuple[int, Any]] = []
    async with asyncio.timeout(5):
        while len(found) < count:
            line = await reader.readline()
            if line.startswith(b"id: "):
                data = await reader.readline()
                found.append((int(line[4:]), json.loads(data[6:])))
    return found


async def test_a_changed_task_is_sent_once_in_its_current_state(api: Api) -> None:
    """Two revisions of a task produce a single row, and a key event produces none. A later change sends the row again."""
    task = new_task_id()
    put(api, task, status="running")
    change(api, 3, ("submitted", task), ("ready", task))
    change(api, 4, ("assigned", task))
    api.native.rows.append((5, b'[{"kind":"kv","type":"put","id":"k","object":{}}]'))
    reader, writer = await api.open("GET", "/tasks/changes?from_revision=3")
    [(at, message)] = await messages(reader, 1)
    assert (at, message["revision"], message["forgotten"]) == (5, 5, [])
    assert message["items"] == [COLUMNS | {"id": task, "status": "running"}]
    put(api, task, status="completed")
    change(api, 8, ("completed", task))
    api.native.tell((5, 8))
    [(at, message)] = await messages(reader, 1)
    assert (at, message["items"][0]["status"]) == (8, "completed")
    writer.close()


async def test_an_event_id_advances_only_when_the_whole_revision_was_sent(api: Api) -> None:
    """The 40 tasks of revision 7 need two messages. The first has the id 6 and the second has the id 7."""
    tasks = [new_task_id() for _ in range(40)]
    put(api, *tasks)
    change(api, 7, *(("submitted", task) for task in tasks))
    reader, writer = await api.open("GET", "/tasks/changes", Last_Event_ID="6")
    (first, some), (last, others) = await messages(reader, 2)
    assert (first, last) == (6, 7)
    assert [item["id"] for item in some["items"] + others["items"]] == tasks
    writer.close()


async def test_a_deleted_task_is_reported_with_its_last_event(api: Api) -> None:
    task = new_task_id()
    change(api, 3, ("failed", task))
    change(api, 4, ("forgotten", task))
    reader, writer = await api.open("GET", "/tasks/changes?from_revision=1")
    [(at, message)] = await messages(reader, 1)
    assert (at, message["items"]) == (4, [])
    assert message["forgotten"] == [{"id": task, "at": "then", "last": {"status": "failed"}}]
    writer.close()


async def test_compaction_is_reported_at_the_start_and_in_the_middle_of_a_stream(api: Api) -> None:
    api.native.oldest = 4
    gone = await api.call("GET", "/tasks/changes?from_revision=3")
    assert (gone.status, gone.json["oldest"]) == (410, 4)
    task = new_task_id()
    put(api, task)
    change(api, 5, ("ready", task))
    reader, writer = await api.open("GET", "/tasks/changes?from_revision=5")
    await read_head(reader)
    await messages(reader, 1)
    api.native.oldest = 9
    change(api, 12, ("ready", task))
    api.native.tell((5, 12))
    async with asyncio.timeout(5):
        assert b"410 compacted" in await reader.readuntil(b"410 compacted")
    writer.close()


async def test_a_raft_log_stream_reports_when_compaction_overtakes_it(api: Api) -> None:
    reader, writer = await api.open("GET", "/cluster/raft-log?from=4&follow=true")
    async with asyncio.timeout(5):
        await reader.readuntil(b"id: 5\n")
    api.native.raft_log = lambda start, limit: (9, 12, [])  # type: ignore[method-assign]
    api.native.tell((5, 12))
    async with asyncio.timeout(5):
        assert b"has been compacted" in await reader.readuntil(b"the oldest available index, 9")
    writer.close()
