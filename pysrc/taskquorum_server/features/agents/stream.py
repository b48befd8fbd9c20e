"""An agent's stream: assignments, commands and calls for bids, each sent as soon as it is applied here.

What always holds:

* Nothing is queued: state is read when the socket is writable, so a slow agent costs no memory and a broken connection loses
  nothing. The next one gets all that it does not list as held.
* Each assignment and command is sent once a connection (`rust/runtime/src/query/agent_stream.rs` tracks which).
* An agent has one stream here; one with a newer `seq` ends the one before it.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from taskquorum.errors import ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents.handlers import stale_agent, unknown_agent
from taskquorum_server.features.agents.polls import held_json, reschedule_foreign_tasks
from taskquorum_server.features.agents.registration import check_registered
from taskquorum_server.features.agents.stream_schema import StreamBody
from taskquorum_server.http import problems
from taskquorum_server.http.call import NDJSON, Call
from taskquorum_server.http.streams import EventStream, Framing

if TYPE_CHECKING:
    from taskquorum_server.services import Services

KEEPALIVE_S: Final = 5.0
"""After so long without a line a stream sends `ping`; an agent that receives nothing for twice as long reconnects to another
node."""
PIECE_BYTES: Final = 1 << 18
"""A chunk that has reached so many bytes takes no further line, so that other requests are served in between."""
_ASSIGN: Final = b'{"assign":'

_body: Final = msgspec.json.Decoder(StreamBody)


def _end(reason: str) -> bytes:
    return b'{"end":"%b"}\n' % reason.encode()


def _failed(problem: ProblemError) -> bytes:
    """Whatever else went wrong here: another node may do better."""
    return _end(problem.code if problem.code in ("unknown_agent", "stale_agent") else "stopping")


_LINES: Final = Framing(b'{"ping":1}\n', _failed, KEEPALIVE_S)


class AgentStreams:
    """The agent streams of one node."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._streams: dict[str, AgentStream] = {}

    def handle(self, call: Call) -> None:
        """The handler of `POST /agents/{id}/stream`."""
        agent_id, body = call.name("id"), call.decode(_body)
        if self._services.node.is_leaderless:
            raise problems.no_leader()

        def begin() -> None:
            previous = self._streams.get(agent_id)
            if previous is not None and previous.sequence > (body.agent_epoch, body.seq):
                call.answer(200, _end("superseded"), NDJSON)  # A newer stream arrived first.
                return
            stream = AgentStream(call, agent_id, body, self._remove)
            if previous is not None:
                previous.finish("superseded")
            self._streams[agent_id] = stream
            stream.begin()

        tenancy.check_held(call, body.held, lambda: check_registered(call, agent_id, body.agent_epoch, begin))

    def _remove(self, agent_id: str, stream: AgentStream) -> None:
        if self._streams.get(agent_id) is stream:
            del self._streams[agent_id]

    def end_all(self) -> None:
        """For a node without a leader: the agents reconnect to another one."""
        for stream in list(self._streams.values()):
            stream.finish("stopping")


class AgentStream(EventStream):
    """One connection of an agent."""

    def __init__(self, call: Call, agent_id: str, body: StreamBody, forget: Callable[[str, AgentStream], None]) -> None:
        services = call.services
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
        self._services = services
        self._agent_id = agent_id
        # Without access control only the scheduler uses the tenant of an agent.
        tenant = "" if services.authenticator is None else services.tenancy.tenant_of_agent(agent_id) or ""
        self._unsent = services.state.agent_stream(agent_id, body.agent_epoch, held_json(body.held), tenant)

    def finish(self, reason: str) -> None:
        """Ends the stream with a reason."""
        super().end(_end(reason))

    def end(self, last: bytes = b"") -> None:
        super().end(last or _end("stopping"))

    def _watch(self, wake: Callable[[int], None]) -> Callable[[], None]:
        def note(agent: bool, tasks: bytes | None) -> None:
            self._unsent.note(agent, tasks)
            wake(0)

        return self._services.node.watch_agent(self._agent_id, note)

    def _read_lines(self) -> tuple[list[bytes], bool]:
        lines, more, foreign, over = self._unsent.read(PIECE_BYTES)
        if over:
            raise unknown_agent() if over == "unknown_agent" else stale_agent()
        if foreign:
            # Assigned before the scheduler had seen the agent's tenant label.
            reschedule_foreign_tasks(self._services.node, self._agent_id, [str(uuid.UUID(bytes=task_id)) for task_id in foreign])
        if self._services.tracing is not None and _ASSIGN in lines:
            return [self._traced(line + b"\n") for line in lines.split(b"\n")[:-1]], more
        return [lines], more

    def _traced(self, line: bytes) -> bytes:
        if not line.startswith(_ASSIGN) or self._services.tracing is None:
            return line
        assignment = line[len(_ASSIGN) : -2]
        traced = self._services.tracing.trace_assignments(b"[" + assignment + b"]", self._services.state)
        return _ASSIGN + traced[1:-1] + b"}\n"
