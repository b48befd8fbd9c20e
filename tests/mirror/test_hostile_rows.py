"""Tests that no row's strings or JSON can stop the mirror, and that it skips no row."""

import asyncio
import json
from typing import Any

import msgspec
import pytest

from taskquorum_server.features.tasks.rows import ForgottenTask, TaskRow

from .conftest import Database

pytest.importorskip("asyncpg", reason="the extra `postgres` is not installed")

from taskquorum_server.mirror import loop, source
from taskquorum_server.mirror.session import MirrorError
from taskquorum_server.mirror.steps import StepError, StepPage, StepRow, TaskWarning
from taskquorum_server.mirror.writer import Place, Writer

from .test_loop import GAPS, Scripted, entry, mirroring, task

TEXT, STORED = "a\0b\ud800", "a\ufffdb\ufffd"
JSON = json.dumps({TEXT: [TEXT, "😀"]}).encode()
STORED_JSON = {STORED: [STORED, "😀"]}


def changed(number: int, **columns: Any) -> TaskRow:
    return msgspec.structs.replace(task(number, "ready"), **columns)


async def test_nul_characters_and_lone_surrogates_are_replaced_in_every_column(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, raw = Scripted(), msgspec.Raw(JSON)
    hostile = task(1, "ready", steps={"count": 1})
    hostile = msgspec.structs.replace(hostile, task_type=TEXT, assigned_agent_id=TEXT, task_data=raw)
    last = msgspec.Raw(json.dumps({"task_type": TEXT, "status": "failed", "assigned_agent_id": TEXT}).encode())
    cluster.told = [(1, [hostile, changed(2, task_type="x" * 80)], [ForgottenTask(f"{3:032x}", None, last)])]
    step = StepRow(1, TEXT, TEXT, 0, "failed", 1, "2026-01-01T00:00:00Z", raw, raw, StepError(TEXT, TEXT), question=raw)
    cluster.recorded["1"] = StepPage(0, 1, [step], None, [TaskWarning(TEXT, TEXT)])
    async with mirroring(database, cluster, monkeypatch):
        expected: list[tuple[Any, ...]] = [(STORED, STORED), ("x" * 50, None), (STORED, STORED)]
        await database.shows("SELECT task_type, assigned_agent_id FROM tasks ORDER BY id", expected)
        await database.shows("SELECT name, key, error_code, error_message FROM task_steps", [(STORED,) * 4])
        await database.shows("SELECT code, message FROM task_warnings", [(STORED,) * 2])
    writer = await Writer.open(database.dsn, Place())
    try:
        await writer.add_entries([entry(1, JSON)])
        null = msgspec.Raw(b"null")
        await writer.put_nodes([source.NodeRow(msgspec.Raw(b'"n1"'), null, null, null, null, raw)])
    finally:
        writer.close()
    (documents,) = await database.rows(
        "SELECT task_data, result, cost, question, command_data, capabilities "
        "FROM tasks JOIN task_steps ON id = task_id, raft_log, cluster_state"
    )
    assert [json.loads(one) for one in documents] == [STORED_JSON] * 6
    assert await database.rows(GAPS) == []


async def test_a_row_that_postgresql_rejects_leaves_a_gap_and_the_other_rows_are_written(
    database: Database, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    (await Writer.open(database.dsn, Place())).close()
    await database.session.execute("CREATE INDEX of_an_operator ON tasks (((task_data ->> 'n')::integer))")
    rows = [task(number, "ready", task_data={"n": "three" if number == 3 else number}) for number in range(1, 8)]
    cluster = Scripted()
    cluster.told = [(1, rows, []), (2, [task(8, "ready", task_data={"n": 8})], [])]
    async with mirroring(database, cluster, monkeypatch):
        expected = [(str(number), None if number == 3 else str(number)) for number in range(1, 9)]
        await database.shows("SELECT right(id::text, 1), task_data ->> 'n' FROM tasks ORDER BY id", expected)
    assert await database.rows(GAPS) == [("tasks", 0, 0)]
    assert "003 of table tasks was written with NULL in its JSON columns" in caplog.text


@pytest.mark.parametrize(
    ("change", "cause", "correction"),
    [
        ("ADD CONSTRAINT known CHECK (status <> 'cancelled')", 'check constraint "known"', "DROP CONSTRAINT known"),
        ("ALTER status TYPE varchar(7)", r"character varying\(7\)", "ALTER status TYPE text"),
    ],
)
async def test_a_row_that_a_users_table_rejects_stops_the_mirror_until_the_table_is_corrected(
    database: Database, monkeypatch: pytest.MonkeyPatch, change: str, cause: str, correction: str
) -> None:
    (await Writer.open(database.dsn, Place(), standard_tables=True)).close()
    await database.session.execute(f"ALTER TABLE distributed_tasks {change}")
    cluster = Scripted()
    cluster.told = [(1, [task(1, "ready")], []), (2, [task(1, "cancelled", task_data="private")], [])]
    monkeypatch.setattr(loop, "Source", lambda link: cluster)
    with pytest.raises(MirrorError, match=f"001 of table tasks: .*{cause}") as caught:
        await asyncio.wait_for(loop.keep_current(database.dsn, "http://nowhere", Place()), 30)
    assert "private" not in str(caught.value)

    await database.session.execute(f"ALTER TABLE distributed_tasks {correction}")
    async with mirroring(database, cluster, monkeypatch):
        await database.shows("SELECT status FROM tasks UNION ALL SELECT status FROM distributed_tasks", [("cancelled",)] * 2)
    assert await database.rows(GAPS) == []


def test_a_lone_surrogate_from_a_node_is_replaced_when_it_is_parsed() -> None:
    text = '{"log_index":1,"term":1,"command_type":"submit","command_data":%s,"committed":true,"timestamp":null}'
    row = source._entry(text % r'["\ud800", "\\ud800", "\ud83d\ude00", "\udc00\ud800x"]')
    assert json.loads(bytes(row.command_data)) == ["\ufffd", "\\ud800", "😀", "\ufffd\ufffdx"]
