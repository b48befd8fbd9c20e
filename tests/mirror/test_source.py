"""What the mirror reads of a cluster whose nodes have cut their logs at different places."""

from collections.abc import AsyncGenerator, Mapping

import pytest

from taskquorum.client.transport import Link
from taskquorum.common.sse import SseMessage
from taskquorum.errors import GoneError
from taskquorum_server.mirror.source import Source


class Cut(Link):
    """Servers of which each has the log from some index on, and one entry there."""

    def __init__(self, *first: int) -> None:
        super().__init__([f"http://s{at}" for at in range(len(first))])
        self._first = dict(zip(self.servers, first, strict=True))

    async def stream(
        self, path: str, params: Mapping[str, str], headers: Mapping[str, str] | None = None
    ) -> AsyncGenerator[list[SseMessage], None]:
        oldest = self._first[self.server]
        if int(params["from"]) < oldest:
            raise GoneError("compacted", oldest=oldest)
        index = params["from"]
        row = f'{{"log_index":{index},"term":1,"command_type":"submit","command_data":null,"committed":true,"timestamp":null}}'
        yield [SseMessage(index, row)]


async def test_what_one_server_has_cut_off_comes_from_another() -> None:
    batches = Source(Cut(90, 50, 5)).entries(7)
    assert [(await anext(batches))[0].log_index for _ in range(2)] == [7, 8]
    await batches.aclose()


async def test_what_no_server_has_is_gone_up_to_the_oldest_that_one_has() -> None:
    with pytest.raises(GoneError) as caught:
        await anext(Source(Cut(90, 50)).entries(7))
    assert caught.value.extra["oldest"] == 50
