"""A test agent that polls, as agents of earlier releases do."""

from collections.abc import Sequence

from tests.support.cluster import Answer
from tests.support.stream_agent import Attempt, Message, StreamAgent


class RawAgent(StreamAgent):
    """A `StreamAgent` that polls instead of reading a stream, and completes each attempt with its own request."""

    def register(self) -> None:
        answer = self.ask("POST", "/agents", self._registration)
        assert answer.status in (200, 201), answer.raw
        self.agent_epoch = answer.body["agent_epoch"]

    def poll(self, wait_ms: int = 500, results: Sequence[Message] = ()) -> Message:
        """Sends a poll, updates `held`, and returns the response. It has the field `gone` if the registration has ended."""
        body = {"poll_seq": next(self._sequence), "held": self._listed(), "wait_ms": wait_ms, "results": list(results)}
        answer = self._call("poll", body)
        if answer is None:
            return {"assignments": [], "commands": [], "results": [], "gone": True}
        self._obey(answer["commands"])
        self.held |= {(item["task_id"], item["epoch"]) for item in answer["assignments"]}
        return answer

    def receive(self, wait_ms: int = 500) -> list[Message] | None:
        answer = self.poll(wait_ms)
        return None if "gone" in answer else answer["assignments"]

    def send_results(self, results: Sequence[Message]) -> list[Message]:
        return list(self.poll(0, results)["results"])

    def complete(self, attempt: Attempt, result: object) -> Answer:
        task_id, epoch = attempt
        self.held.discard(attempt)
        return self.ask("POST", f"/tasks/{task_id}/complete", {"agent_id": self.name, "epoch": epoch, "result": result})
