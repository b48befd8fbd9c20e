"""Reads from the cluster what has happened so far, and prints it as sentences."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from taskquorum import Client, responses

TASKS_MAX = 1000

Line = tuple[str, str, str]
"""The time of an event, the agent that caused it or `cluster`, and a sentence."""


class Story:
    """Prints each event once, in the order of the cluster's timestamps."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._start = datetime.now(UTC)
        self._printed: set[Line] = set()

    def print_news(self) -> None:
        now = datetime.now(UTC)
        for line in sorted(set(read_lines(self._client)) - self._printed):
            at, who, sentence = line
            moment = datetime.fromisoformat(at)
            if moment < now:  # A later line could overtake one from a task that had already been read.
                self.print_line(moment, who, sentence)
                self._printed.add(line)

    def print_line(self, moment: datetime, who: str, sentence: str) -> None:
        print(f"{(moment - self._start).total_seconds():5.1f}s  {who:9} {sentence}", flush=True)


def dollars(millionths: int) -> str:
    return f"{millionths / 1_000_000:.6f} USD"


def model_calls(client: Client, task_id: str) -> list[responses.StepShown]:
    """Returns the task's recorded model calls."""
    return [step for step in client.steps(task_id) if step["name"] == "model" and step["status"] == "completed"]


def read_lines(client: Client) -> Iterator[Line]:
    conflicts = client.conflicts(kind="resource").items
    tasks = {task["id"]: task for task in client.list(limit=TASKS_MAX).items}
    for conflict in conflicts:
        waiting, holder = (tasks[party["task_id"]]["name"] for party in conflict["parties"][:2])
        yield conflict["at"], "cluster", f"the task {waiting} waits for the task {holder}, which claims {conflict['subject']}"
    for task in tasks.values():
        yield from task_lines(client, task)


def task_lines(client: Client, task: responses.Task) -> Iterator[Line]:
    steps = client.steps(task["id"])
    events = client.events(task["id"])
    agents = {event["epoch"]: event["agent_id"] for event in events if event["type"] == "assigned"}
    subject = subject_of(task)
    for step in steps:
        if sentence := describe_step(step, subject):
            yield step["at"], agents[step["epoch"]] if step["kind"] == "step" else "cluster", sentence
    for event in events:
        if event["reason"] == "lease_lost" and event["type"] == "revoked":
            yield event["at"], "cluster", f"{agents[event['epoch'] - 1]} is lost, so its task for {subject} is queued again"
    if task["status"] == "completed" and (sentence := describe_result(task, steps, subject)):
        yield task["completed_at"], task["assigned_agent_id"], sentence


def subject_of(task: responses.Task) -> str:
    data = task["task_data"]
    return str(data.get("file")) if isinstance(data, dict) else "a plan"


def describe_step(step: responses.StepShown, subject: str) -> str | None:
    match step["name"], step["status"]:
        case "model", "completed":
            return f"asked {step['notes']['model']} for {subject}, and paid {dollars(step['cost']['money'])}"
        case "graph", "failed":
            return f"plan {step['n'] + 1} ended with {step['error']['code']}: {step['error']['message']}"
        case "write", "completed":
            return f"wrote {subject}"
    return None


def describe_result(task: responses.Task, steps: Sequence[responses.StepShown], subject: str) -> str | None:
    if task["task_type"] == "review":
        return f"accepted {subject}" if task["result"]["passed"] else f"rejected {subject}: {task['result']['problem']}"
    is_replayed = task["task_type"] == "draft" and all(step["epoch"] < task["epoch"] for step in steps)
    if is_replayed:
        return f"finished {subject} from the recorded response, without paying again"
    return None
