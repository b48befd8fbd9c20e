"""Tests the agent stream over HTTP. The content of its lines is tested in `query/agent_stream.rs`, which produces them."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from taskquorum.common.ids import uuid_bytes
from taskquorum_server.features.agents import stream
from taskquorum_server.http.tracing import Tracing

from .fake import Api, read_head

ID = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
OTHER = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f507"
ASSIGNED = b'{"assign":{"task_id":"%b","epoch":1}}\n' % ID.encode()
PING = {"ping": 1}


class Lines:
    """Reads JSON lines from an open stream."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader
        self._buffer = b""

    async def next(self) -> Any:
        """Returns the next line, or None at the end of the stream."""
        async with asyncio.timeout(5):
            while b"\n" not in self._buffer:
                size = int(await self._reader.readline(), 16)
                piece = await self._reader.readexactly(size + 2)
                if not size:
                    return None
                self._buffer += piece[:-2]
        line, _, self._buffer = self._buffer.partition(b"\n")
        return json.loads(line)


@asynccontextmanager
async def streaming(api: Api, **body: Any) -> AsyncIterator[Lines]:
    """Opens a stream and consumes the initial ping, which confirms that the connection works."""
    reader, writer = await api.open("POST", "/agents/a/stream", {"agent_epoch": 3, **body})
    try:
        status, headers = await read_head(reader)
        assert (status, headers["content-type"]) == (200, "application/x-ndjson")
        lines = Lines(reader)
        assert await lines.next() == PING
        yield lines
    finally:
        writer.close()


async def test_assignments_and_commands_are_streamed_as_they_occur(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    async with streaming(api, held=[{"task_id": OTHER, "epoch": 2}]) as lines:
        [told] = api.native.streams
        assert told.held == [[OTHER, 2]]
        await api.native.until(lambda: told.reads)
        told.lines = [ASSIGNED, b'{"command":{"kind":"drain","reason":"node"}}\n']
        api.native.tell((4, "a", False, uuid_bytes(ID)))
        assert await lines.next() == {"assign": {"task_id": ID, "epoch": 1}}
        assert (await lines.next())["command"]["kind"] == "drain"
        assert told.noted == [(False, uuid_bytes(ID))]
    await api.native.until(lambda: api.native.watched["a"] == 0)


async def test_a_newer_stream_ends_the_previous_stream(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    async with streaming(api, seq=1) as old, streaming(api, seq=2) as new:
        assert await old.next() == {"end": "superseded"}
        assert await old.next() is None
        overtaken = await api.open("POST", "/agents/a/stream", {"agent_epoch": 3, "seq": 1})
        status, headers = await read_head(overtaken[0])
        assert (status, await overtaken[0].readexactly(int(headers["content-length"]))) == (200, b'{"end":"superseded"}\n')
        overtaken[1].close()
        api.native.streams[-1].lines = [ASSIGNED]
        api.native.tell((4, "a", False, uuid_bytes(ID)))
        assert "assign" in await new.next()


async def test_a_stream_reports_why_it_ends(api: Api) -> None:
    """The agent uses the reason to decide whether to register again or to connect to another node."""
    api.native.agent_epochs["a"] = 3
    for over in ("stale_agent", "unknown_agent"):
        async with streaming(api) as lines:
            api.native.streams[-1].over = over
            api.native.tell((4, "a", True, b""))
            assert [await lines.next(), await lines.next()] == [{"end": over}, None]
    async with streaming(api) as lines:
        api.native.tell((7, None, 1, False))
        assert [await lines.next(), await lines.next()] == [{"end": "stopping"}, None]
    api.native.tell((7, "node-2", 2, False))
    async with streaming(api) as lines:
        api.assembly.stop()
        assert [await lines.next(), await lines.next()] == [{"end": "stopping"}, None]
    assert api.native.watched["a"] == 0


async def test_a_stream_is_rejected_for_an_unknown_or_stale_agent_or_without_a_leader(api: Api) -> None:
    unknown = await api.call("POST", "/agents/a/stream", {"agent_epoch": 3})
    assert (unknown.status, unknown.json["code"]) == (404, "unknown_agent")
    api.native.agent_epochs["a"] = 4
    stale = await api.call("POST", "/agents/a/stream", {"agent_epoch": 3})
    assert (stale.status, stale.json["code"], stale.json["holder"]) == (409, "stale_agent", {"agent_epoch": 4})
    api.native.tell((7, None, 1, False))
    await api.native.heard()
    api.clock.ahead_s = 2
    assert (await api.call("POST", "/agents/a/stream", {"agent_epoch": 4})).status == 503


async def test_an_idle_stream_sends_pings(api: Api, monkeypatch: Any) -> None:
    monkeypatch.setattr(stream, "_LINES", stream._LINES._replace(keepalive_s=0.01))
    api.native.agent_epochs["a"] = 3
    async with streaming(api) as lines:
        assert [await lines.next(), await lines.next()] == [PING, PING]


async def test_another_tenants_task_is_rescheduled_instead_of_streamed(api: Api) -> None:
    api.guard()
    api.native.agent_epochs["a"] = 3
    api.native.agent_labels["a"] = {"taskquorum.tenant": "t"}
    async with streaming(api):
        [told] = api.native.streams
        assert told.tenant == "t"
        told.foreign = [uuid_bytes(ID)]
        api.native.tell((4, "a", False, uuid_bytes(ID)))
        await api.native.until(lambda: api.native.proposed)
    assert api.native.proposed == [("reschedule", {"task_id": ID, "exclude_agents": ["a"]})]


async def test_assignments_carry_their_trace(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only assignments get a trace context, even when the task's data contains something that resembles a line ending."""

    class Traced:
        def trace_assignments(self, assignments: bytes, native: object) -> bytes:
            [assignment] = json.loads(assignments)
            return json.dumps([{**assignment, "traceparent": "00-1"}]).encode()

    tracing = api.component(Tracing)
    monkeypatch.setattr(tracing, "is_on", True)
    monkeypatch.setattr(tracing, "trace_assignments", Traced().trace_assignments)
    api.native.agent_epochs["a"] = 3
    async with streaming(api) as lines:
        drain = b'{"command":{"kind":"drain","reason":"node"}}\n'
        api.native.streams[-1].lines = [ASSIGNED.replace(b'"epoch":1', b'"epoch":1,\r"task_data":"\\n"') + drain]
        api.native.tell((4, "a", False, uuid_bytes(ID)))
        assert await lines.next() == {"assign": {"task_id": ID, "epoch": 1, "task_data": "\n", "traceparent": "00-1"}}
        assert "command" in await lines.next()


@pytest.mark.parametrize("route", ["stream", "poll"])
async def test_a_node_that_cannot_catch_up_delivers_nothing(api: Api, route: str) -> None:
    api.native.agent_epochs["a"], api.native.readable = 3, False
    reader, writer = await api.open("POST", f"/agents/a/{route}", {"agent_epoch": 3})
    status, _ = await read_head(reader)
    writer.close()
    assert (status, api.native.streams) == (503, [])
