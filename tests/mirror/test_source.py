"""Tests how the mirror reads the log from nodes that have compacted it at different indexes."""

from collections.abc import AsyncGenerator, Mapping

import pytest

from taskquorum.client.transport import Link
from taskquorum.common.sse import SseMessage
from taskquorum.errors import GoneError
from taskquorum_server.mirror.source import Source


class Cut(Link):
    """Fake servers whose logs start at the given indexes. Each request returns a single entry."""

    def __init__(self, *first: int) -> None:
        super().__init__([f"http://s{at}" for at in range(len(first))])
        self._first = dict(zip(self.servers, first, strict=True))

    async def stream(
        self, path: str, params: Mapping[str, str], headers: Mapping[str, str] | None = None
    ) -> AsyncGenerator[list[SseMessage]]:
        oldest = self._first[self.server]
        if int(params["from"]) < oldest:
            raise GoneError("compacted", oldest=oldest)
        index = params["from"]
        row = f'{{"log_index":{index},"term":1,"command_type":"submit","command_data":null,"committed":true,"timestamp":null}}'
        yield [SseMessage(index, row)]


async def test_entries_compacted_on_one_server_are_read_from_another() -> None:
    batches = Source(Cut(90, 50, 5)).entries(7)
    assert [(await anext(batches))[0].log_index for _ in range(2)] == [7, 8]
    await batches.aclose()


async def test_entries_compacted_everywhere_report_the_oldest_available_index() -> None:
    with pytest.raises(GoneError) as caught:
        await anext(Source(Cut(90, 50)).entries(7))
    assert caught.value.extra["oldest"] == 50
