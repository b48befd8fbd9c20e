"""An agent that speaks the SDK's protocol over raw HTTP, so that one process can run hundreds of them cheaply.

Like the SDK, it receives assignments on a stream, sends results in batched reports, renews its lease with heartbeats, and moves
to the next node when one does not respond. A subclass decides when an attempt finishes.
"""

import asyncio
import contextlib
import itertools
import time
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

import orjson

from tests.support.wire import Connection

Attempt = tuple[str, int]
"""A task id and an epoch."""
Message = dict[str, Any]

REPORT_ITEMS_MAX: Final = 1_000
HEARTBEAT_TIMEOUT_S: Final = 1.0
"""Short enough to leave a paused node before the lease expires."""
REQUEST_TIMEOUT_S: Final = 2.5
RETRY_S: Final = 0.02


class RawAgent:
    """An agent that holds its attempts until `complete` is called. It tries the nodes in the order of `ports`."""

    def __init__(self, name: str, ports: Sequence[int], slots: int, task_type: str, report_max: int = REPORT_ITEMS_MAX) -> None:
        self.name = name
        self.held: set[Attempt] = set()
        """An attempt is held from its assignment until it is revoked or its result has been acknowledged."""
        self.completed = 0
        self.problems: Counter[str] = Counter()
        """Number of rejected results by error code."""
        self._registration = {"id": name, "resources": {"slots": slots}, "task_types": [task_type]}
        self._report_max = report_max
        self._ports = itertools.cycle(ports)
        self._port = next(self._ports)
        self._connections: dict[str, Connection] = {}
        self._stream: asyncio.StreamWriter | None = None
        self._epoch = 0
        self._starts: list[Attempt] = []
        self._results: list[Attempt] = []
        self._has_news = asyncio.Event()
        self._last_beat: asyncio.Future[float] | None = None

    def assigned(self, attempt: Attempt, assignment: Message) -> None:
        """Called when an attempt arrives."""

    def revoked(self, attempt: Attempt) -> None:
        """Called when the agent loses an attempt."""

    def settled(self, attempt: Attempt, problem: str | None) -> None:
        """Called when a result has been accepted, or rejected with the error code `problem`."""

    def start(self, attempt: Attempt) -> None:
        self._starts.append(attempt)
        self._has_news.set()

    def complete(self, attempt: Attempt) -> None:
        self._results.append(attempt)
        self._has_news.set()

    async def register(self) -> None:
        """Registers the agent, and abandons any attempts that it held before."""
        status, body = await self._call("registration", "POST", "/agents", self._registration)
        assert status in (200, 201), body
        self._epoch = body["agent_epoch"]
        self._revoke(list(self.held))
        self._close_stream()

    async def run(self) -> None:
        """Works until it is cancelled."""
        async with asyncio.TaskGroup() as group:
            for work in (self._listen(), self._beat(), self._report()):
                group.create_task(work)

    async def fall_silent(self) -> float:
        """Sends one last heartbeat and returns the monotonic time of that heartbeat. The connections stay open."""
        self._last_beat = asyncio.get_running_loop().create_future()
        return await self._last_beat

    async def leave(self) -> None:
        """Deregisters the agent, so that its tasks are requeued immediately."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(4 * REQUEST_TIMEOUT_S):
                await self._call("registration", "DELETE", f"/agents/{self.name}", None)
        self.close()

    def close(self) -> None:
        """Disconnects without deregistering, as if the agent had crashed."""
        self._close_stream()
        for connection in self._connections.values():
            connection.close()

    async def _listen(self) -> None:
        for sequence in itertools.count(1):
            port = self._port
            with contextlib.suppress(OSError, EOFError):
                await self._read_stream(port, {"agent_epoch": self._epoch, "seq": sequence, "held": _listed(self.held)})
            # The heartbeats find out whether the node has failed or the registration has ended.
            await asyncio.sleep(RETRY_S)

    async def _read_stream(self, port: int, body: Message) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        self._stream = writer
        try:
            raw = orjson.dumps(body)
            head = f"POST /api/v1/agents/{self.name}/stream HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
            writer.write(f"{head}Content-Length: {len(raw)}\r\n\r\n".encode() + raw)
            if port != self._port or b"chunked" not in await reader.readuntil(b"\r\n\r\n"):
                return
            rest = b""
            while size := int(await reader.readuntil(b"\r\n"), 16):
                *lines, rest = (rest + (await reader.readexactly(size + 2))[:-2]).split(b"\n")
                for line in lines:
                    self._receive(orjson.loads(line))
        finally:
            writer.transport.abort()

    def _receive(self, message: Message) -> None:
        if assignment := message.get("assign"):
            attempt = (assignment["task_id"], assignment["epoch"])
            if attempt not in self.held:
                self.held.add(attempt)
                self.assigned(attempt, assignment)
        elif command := message.get("command"):
            self._obey([command])

    async def _beat(self) -> None:
        while True:
            began, last = time.monotonic(), self._last_beat
            body = {"agent_epoch": self._epoch, "held": _listed(self.held)}
            status, response = await self._call("heartbeat", "POST", f"/agents/{self.name}/heartbeat", body, HEARTBEAT_TIMEOUT_S)
            if status in (404, 409):
                await self.register()
                continue
            assert status == 200, response
            self._obey(response["commands"])
            if last is not None:
                last.set_result(began)
                return
            await asyncio.sleep(response["heartbeat_ms"] / 1000 - (time.monotonic() - began))

    async def _report(self) -> None:
        while True:
            if not self._starts and not self._results:
                self._has_news.clear()
                await self._has_news.wait()
            starts, self._starts = self._starts[: self._report_max], self._starts[self._report_max :]
            attempts, self._results = self._results[: self._report_max], self._results[self._report_max :]
            results = [{"task_id": task_id, "epoch": epoch, "status": "completed", "result": 1} for task_id, epoch in attempts]
            body = {"agent_epoch": self._epoch, "begun": _listed(starts), "results": results}
            status, response = await self._call("report", "POST", f"/agents/{self.name}/report", body)
            assert status in (200, 404, 409), response
            outcomes = response["results"] if status == 200 else [{"accepted": False, "problem": response}] * len(attempts)
            for attempt, outcome in zip(attempts, outcomes, strict=True):
                self.held.discard(attempt)
                problem = None if outcome["accepted"] else str(outcome["problem"]["code"])
                if problem is None:
                    self.completed += 1
                else:
                    self.problems[problem] += 1
                self.settled(attempt, problem)

    def _obey(self, commands: Sequence[Message]) -> None:
        self._revoke([(item["task_id"], item["epoch"]) for item in commands if item["kind"] in ("revoke", "cancel")])

    def _revoke(self, attempts: Sequence[Attempt]) -> None:
        for attempt in self.held.intersection(attempts):
            self.held.discard(attempt)
            self.revoked(attempt)

    async def _call(
        self, purpose: str, method: str, path: str, body: object, timeout_s: float = REQUEST_TIMEOUT_S
    ) -> tuple[int, Message]:
        """Sends a request on the connection for `purpose`, to one node after the other until the response is not 429 or 503."""
        while True:
            connection = self._connections.get(purpose)
            if connection is None or connection.port != self._port:
                if connection is not None:
                    connection.close()
                connection = self._connections[purpose] = Connection("127.0.0.1", self._port)
            with contextlib.suppress(OSError):
                async with asyncio.timeout(timeout_s):
                    status, raw = await connection.call(method, path, body)
                if status not in (429, 503):
                    return status, orjson.loads(raw)
            self._connections.pop(purpose).close()
            if connection.port == self._port:
                self._port = next(self._ports)
                self._close_stream()
            await asyncio.sleep(RETRY_S)

    def _close_stream(self) -> None:
        if self._stream is not None:
            self._stream.transport.abort()


def _listed(attempts: set[Attempt] | Sequence[Attempt]) -> list[Message]:
    return [{"task_id": task_id, "epoch": epoch} for task_id, epoch in attempts]


@contextlib.asynccontextmanager
async def at_work(agents: Sequence[RawAgent]) -> AsyncIterator[None]:
    """Runs the agents for the duration of the block, and deregisters them afterwards."""
    await asyncio.gather(*(agent.register() for agent in agents))
    tasks = [asyncio.create_task(agent.run()) for agent in agents]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        ended = await asyncio.gather(*tasks, return_exceptions=True)
        await asyncio.gather(*(agent.leave() for agent in agents))
    for result in ended:
        if isinstance(result, Exception):
            raise result
