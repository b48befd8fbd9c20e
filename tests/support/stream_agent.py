"""An agent that speaks the SDK's protocol over raw HTTP: a stream for assignments, heartbeats and reports.

It acts only when a test calls it, so the test can make it fall silent or send results that an honest agent would not send.
"""

import contextlib
import http.client
import itertools
import json
import queue
import secrets
import socket
import threading
from collections.abc import Sequence
from typing import Any

from tests.support.cluster import Answer, Node
from tests.support.waiting import until

# Time limit for retrying a request. A limit on tries would not work, because rejections during an election are instant.
ANSWER_S = 20.0
CALL_S = 3.0
# Nodes send a ping every 5 s.
SILENCE_S = 10.0

Attempt = tuple[str, int]
Message = dict[str, Any]


class StreamAgent:
    """An agent with the id `name`. It moves to the next of `nodes` when one does not respond."""

    def __init__(self, nodes: Sequence[Node], name: str, task_type: str, slots: int = 8, **declared: Any) -> None:
        self.name = name
        self.held: set[Attempt] = set()
        self.agent_epoch = 0
        self._nodes = itertools.cycle(nodes)
        self.node = next(self._nodes)
        self._registration = {"id": name, "task_types": [task_type], "resources": {"slots": slots}} | declared
        self._process = secrets.token_hex(16)
        self._sequence = itertools.count(1)
        self._stream: _Stream | None = None

    def ask(self, method: str, path: str, body: object = None) -> Answer:
        """Sends a request to one node after the other until the response is not 429 or 503. Raises TimeoutError."""

        def answered() -> Answer | None:
            answer = self.node.try_call(method, path, body, timeout_s=CALL_S)
            if answer is not None and answer.status not in (429, 503):
                return answer
            self.node = next(self._nodes)
            return None

        return until(answered, f"a node responds to {self.name}'s {method} {path}", ANSWER_S)

    def register(self) -> None:
        self.close()
        self.held.clear()
        answer = self.ask("POST", "/agents", {**self._registration, "process": self._process, "request": secrets.token_hex(16)})
        assert answer.status in (200, 201), answer.raw
        self.agent_epoch = answer.body["agent_epoch"]

    def receive(self, wait_ms: int = 500) -> list[Message] | None:
        """Sends a heartbeat, waits up to `wait_ms` for messages, and updates `held`. The next heartbeat starts new attempts.

        Returns the new assignments, or None if the registration has ended.
        """
        answer = self._call("heartbeat", {"held": self._listed()})
        if answer is None:
            return None
        if self._obey(answer["commands"]):
            self.close()
        return self.listen(wait_ms)

    def listen(self, wait_ms: int = 500) -> list[Message]:
        """Like `receive`, but without a heartbeat."""
        if self._stream is None or self._stream.node is not self.node:
            self.close()
            body = {"agent_epoch": self.agent_epoch, "seq": next(self._sequence), "held": self._listed()}
            self._stream = _Stream(self.node, f"/agents/{self.name}/stream", body)
        assignments = []
        for line in self._stream.take(wait_ms / 1000):
            if "assign" in line:
                assignments.append(line["assign"])
                self.held.add((line["assign"]["task_id"], line["assign"]["epoch"]))
            elif "command" in line:
                self._obey([line["command"]])
            elif "end" in line:
                self.close()
        return assignments

    def send_results(self, results: Sequence[Message]) -> list[Message]:
        """Reports results and returns the outcome of each. The list is empty if the registration has ended."""
        answer = self._call("report", {"results": list(results)})
        return [] if answer is None else list(answer["results"])

    def complete(self, attempt: Attempt, result: object) -> Answer:
        """Reports that the attempt has completed, whether or not the agent holds it."""
        self.held.discard(attempt)
        answer = self.ask("POST", f"/agents/{self.name}/report", self.completion(attempt, result))
        if answer.status != 200:
            return answer
        status, body = outcome_of(answer.body)
        return Answer(status, answer.headers, json.dumps(body).encode())

    def completion(self, attempt: Attempt, result: object) -> Message:
        """The body of a report that completes one attempt."""
        item = {"task_id": attempt[0], "epoch": attempt[1], "status": "completed", "result": result}
        return {"agent_epoch": self.agent_epoch, "results": [item]}

    def abandon(self, attempt: Attempt) -> None:
        """Drops an attempt without reporting it. The next stream does not list it, so the cluster may send it again."""
        self.held.discard(attempt)
        self.close()

    def close(self) -> None:
        """Closes the stream. The next `receive` opens a new one."""
        if self._stream is not None:
            self._stream.close()
            self._stream = None

    def _call(self, route: str, body: Message) -> Message | None:
        """Sends a request to one of the agent's routes and returns the body, or None if the registration has ended."""
        answer = self.ask("POST", f"/agents/{self.name}/{route}", {"agent_epoch": self.agent_epoch, **body})
        if answer.status in (404, 409):
            return None
        assert answer.status == 200, answer.raw
        return dict(answer.body)

    def _listed(self) -> list[Message]:
        return [{"task_id": task_id, "epoch": epoch} for task_id, epoch in sorted(self.held)]

    def _obey(self, commands: Sequence[Message]) -> bool:
        """Drops the attempts that are revoked or cancelled, and returns whether there were any."""
        stopped = self.held & {(item["task_id"], item["epoch"]) for item in commands if item["kind"] in ("revoke", "cancel")}
        self.held -= stopped
        return bool(stopped)


def outcome_of(report_response: Message) -> tuple[int, Message]:
    """Converts the response to a report with one result into the status and body of an equivalent single request."""
    [item] = report_response["results"]
    return (200, item) if item["accepted"] else (item["problem"]["status"], item["problem"])


class _Stream:
    """One stream, read by a thread of its own. Its last line is always an `end`."""

    def __init__(self, node: Node, path: str, body: Message) -> None:
        self.node = node
        self._lines: queue.SimpleQueue[Message] = queue.SimpleQueue()
        self._socket = socket.socket()
        threading.Thread(target=self._read, args=(path, body), name="agent-stream", daemon=True).start()

    def take(self, wait_s: float) -> list[Message]:
        """Waits up to `wait_s` for a line, and returns all lines that have arrived."""
        lines = []
        with contextlib.suppress(queue.Empty):
            lines.append(self._lines.get(timeout=wait_s))
            lines.extend(self._lines.get_nowait() for _ in range(self._lines.qsize()))
        return lines

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _read(self, path: str, body: Message) -> None:
        connection = http.client.HTTPConnection(self.node.host, self.node.http_port)
        try:
            with contextlib.suppress(OSError, http.client.HTTPException), self._socket:
                self._socket.settimeout(SILENCE_S)
                self._socket.connect((self.node.host, self.node.http_port))
                connection.sock = self._socket
                connection.request("POST", f"/api/v1{path}", json.dumps(body), {"Content-Type": "application/json"})
                with connection.getresponse() as response:
                    for line in response if response.status == 200 else ():
                        if line.endswith(b"\n") and "ping" not in (message := json.loads(line)):
                            self._lines.put(message)
        finally:
            self._lines.put({"end": "closed"})
