"""Streams assignments, commands and calls for bids to an agent as soon as this node applies them.

Invariants:
* Nothing is queued. The state is read when the socket is writable, so a slow agent uses no extra memory and a broken connection
  loses nothing. A new connection receives every assignment that the agent does not list as held.
* Each assignment and command is sent once per connection. `rust/loops/src/agent_stream.rs` tracks which have been sent.
* An agent has at most one stream per node. A stream with a higher `seq` ends the previous stream.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from taskquorum.errors import ProblemError
from taskquorum_server.features.agents import delivery
from taskquorum_server.features.agents.registration import check_held, check_registered, stale_agent, unknown_agent
from taskquorum_server.features.agents.stream_schema import StreamBody
from taskquorum_server.http.call import NDJSON, Call
from taskquorum_server.http.stream_writer import SLICE_BYTES
from taskquorum_server.http.streams import EventStream, Framing
from taskquorum_server.http.tracing import Tracing

KEEPALIVE_S: Final = 5.0
"""A stream sends `ping` after this many idle seconds. An agent that receives nothing for twice as long reconnects to another
node.
"""
PIECE_BYTES: Final = 1 << 18
"""No more lines are added to a chunk once it reaches this size, so that other requests can be served between chunks."""
_ASSIGN: Final = b'{"assign":'

_body: Final = msgspec.json.Decoder(StreamBody)


def _end(reason: str) -> bytes:
    return b'{"end":"%b"}\n' % reason.encode()


def _failed(problem: ProblemError) -> bytes:
    """Returns the last line of a failed stream. Most errors are sent as `stopping`, which makes the agent try another node."""
    return _end(problem.code if problem.code in ("unknown_agent", "stale_agent") else "stopping")


_LINES: Final = Framing(b'{"ping":1}\n', _failed, KEEPALIVE_S)


class AgentStreams:
    """Tracks the agent streams that are open on one node."""

    def __init__(self, tracing: Tracing) -> None:
        self._tracing = tracing
        self._streams: dict[str, AgentStream] = {}

    def handle(self, call: Call) -> None:
        """The handler of `POST /agents/{id}/stream`."""
        agent_id = call.name("id")
        body = call.decode(_body)

        def begin() -> None:
            previous = self._streams.get(agent_id)
            if previous is not None and previous.sequence > (body.agent_epoch, body.seq):
                call.answer(200, _end("superseded"), NDJSON)  # A newer stream arrived first.
                return
            stream = AgentStream(call, self._tracing, agent_id, body, self._remove)
            if previous is not None:
                previous.finish("superseded")
            self._streams[agent_id] = stream
            stream.begin()

        def check() -> None:
            check_held(call, body.held, lambda: check_registered(call, agent_id, body.agent_epoch, begin))

        call.node.await_read_index(check, call.fail)

    def _remove(self, agent_id: str, stream: AgentStream) -> None:
        if self._streams.get(agent_id) is stream:
            del self._streams[agent_id]

    def end_all(self) -> None:
        """Ends all streams so that the agents reconnect to another node. Called when this node cannot serve them."""
        for stream in list(self._streams.values()):
            stream.finish("stopping")


class AgentStream(EventStream):
    """One agent's open stream."""

    def __init__(
        self, call: Call, tracing: Tracing, agent_id: str, body: StreamBody, forget: Callable[[str, AgentStream], None]
    ) -> None:
        super().__init__(
            call,
            NDJSON,
            self._read_lines,
            keepalive=lambda: _LINES.preamble,
            ended=lambda: forget(agent_id, self),
            subscribe=self._watch,
            framing=_LINES,
        )
        self.sequence = (body.agent_epoch, body.seq)
        self._tracing = tracing
        self._agent_id = agent_id
        self._unsent = delivery.open_stream(call, agent_id, body.agent_epoch, body.held)

    def finish(self, reason: str) -> None:
        """Ends the stream with a reason."""
        super().end(_end(reason))

    def end(self, *last: bytes) -> None:
        super().end(*last or [_end("stopping")])

    def _watch(self, wake: Callable[[int], None]) -> Callable[[], None]:
        def note(agent: bool, tasks: bytes | None) -> None:
            self._unsent.note(agent, tasks)
            wake(0)

        return self._call.node.watch_agent(self._agent_id, note)

    def _read_lines(self) -> tuple[list[bytes], bool]:
        lines, more, withheld, over = self._unsent.read(PIECE_BYTES)
        if over:
            raise unknown_agent() if over == "unknown_agent" else stale_agent()
        foreign, cancelled = withheld or ((), ())
        if cancelled:
            delivery.end_cancelled(self._call.node, self._agent_id, cancelled)
        if foreign:
            delivery.requeue_foreign(self._call.node, self._agent_id, foreign)
        if self._tracing.is_on and _ASSIGN in lines:
            return [self._traced(line + b"\n") for line in lines.split(b"\n")[:-1]], more
        # Split large output into lines, because queued lines that are equal share their memory. A call for bids that goes to many
        # agents is then stored only once.
        return (lines.splitlines(keepends=True) if len(lines) > SLICE_BYTES else [lines]), more

    def _traced(self, line: bytes) -> bytes:
        if not line.startswith(_ASSIGN):
            return line
        assignment = line[len(_ASSIGN) : -2]
        traced = self._tracing.trace_assignments(b"[" + assignment + b"]", self._call.state)
        return _ASSIGN + traced[1:-1] + b"}\n"
