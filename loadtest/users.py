"""Locust users that behave like typical clients and agents: they submit tasks, read their status and complete them.

Every unexpected response counts as a failure. A 429 or 503 with a Retry-After header is backpressure and does not count.
"""

import contextlib
import itertools
import json
import random
import time
import uuid
from dataclasses import dataclass, field

import gevent
from locust import HttpUser, constant_throughput, task
from locust.exception import StopUser

from loadtest.target import Target, authorize

PUSHED_BACK = (429, 503)
RETRY_S = 0.1
SINGLE = "submit one"
"""The name of a single submit in Locust's statistics, and the data of its task."""
_numbers = itertools.count()


@dataclass
class Run:
    """What the users of one run share. The locustfile stores it as `environment.run`."""

    target: Target
    started_at: float = field(default_factory=time.monotonic)
    completed: int = 0
    """Number of tasks that were submitted singly, and whose result the cluster has accepted."""


class OnSomeNode(HttpUser):
    """Base class that assigns users to the nodes in round-robin order."""

    abstract = True

    def __init__(self, environment) -> None:
        self.load: Run = environment.run
        self.target = self.load.target
        self.host = self.target.servers[next(_numbers) % len(self.target.servers)]
        super().__init__(environment)
        authorize(self.client)

    def ask(self, method: str, path: str, name: str, expected: tuple[int, ...], body: object = None):
        """Sends a request and returns the parsed body. Returns None after backpressure or a failure."""
        with self.client.request(method, f"/api/v1{path}", name=name, json=body, catch_response=True) as answer:
            return answer.json() if self.judge(answer, expected) else None

    def judge(self, answer, expected: tuple[int, ...]) -> bool:
        """Records a response as a success or a failure, and returns whether its status is one of `expected`."""
        if answer.status_code in expected or (answer.status_code in PUSHED_BACK and "Retry-After" in answer.headers):
            answer.success()
        else:
            answer.failure(f"{answer.status_code}: {answer.text[:200]}")
        return answer.status_code in expected

    def fail(self, name: str, error: BaseException) -> None:
        """Records a failure that the status of a response does not show."""
        self.environment.events.request.fire(
            request_type="POST", name=name, response_time=0, response_length=0, exception=error, context={}
        )


class Submitter(OnSomeNode):
    """Submits 20 single tasks a second."""

    weight = 4
    wait_time = constant_throughput(20)

    @task
    def submit_one(self) -> None:
        self.ask("POST", "/tasks/distributed", SINGLE, (202,), self.target.task(task_data=SINGLE, priority=random.randint(-2, 2)))


class MixedClient(OnSomeNode):
    """Submits batches, repeats submits, and reads the tasks that it submitted."""

    weight = 1
    wait_time = constant_throughput(10)

    def on_start(self) -> None:
        self.mine: list[str] = []

    @task(1)
    def submit_many(self) -> None:
        body = [self.target.task(task_data=number) for number in range(50)]
        done = self.ask("POST", "/tasks/distributed", "submit 50", (202,), body)
        if done and any("error" in item for item in done["items"]):
            self.fail("submit 50", ValueError("an item failed"))
        elif done:
            self.mine = [item["id"] for item in done["items"]]

    @task(7)
    def read_mine(self) -> None:
        if self.mine:
            self.ask("GET", f"/tasks/distributed/{random.choice(self.mine)}", "read a task", (200,))

    @task(2)
    def submit_twice(self) -> None:
        """Submits the same id and body twice. Both requests must succeed."""
        body = self.target.task(id=str(uuid.uuid4()))
        for _ in range(2):
            self.ask("POST", "/tasks/distributed", "submit twice", (202,), body)


class Watcher(OnSomeNode):
    """Acts like an operator's dashboard, which polls the status, nodes, statistics and newest tasks."""

    weight = 1
    wait_time = constant_throughput(0.5)

    @task
    def refresh(self) -> None:
        self.ask("GET", "/cluster/status", "cluster status", (200,))
        self.ask("GET", "/cluster/nodes", "cluster nodes", (200,))
        self.ask("GET", "/coordination/stats", "stats", (200, 403))  # A token for one tenant may not read them.
        self.ask("GET", "/tasks/distributed?limit=20", "list tasks", (200,))


class Worker(OnSomeNode):
    """An agent that completes every assignment. Like the SDK, it uses a stream, batched reports and heartbeats."""

    weight = 2
    wait_time = constant_throughput(50)

    def on_start(self) -> None:
        self.path = f"/agents/load-{uuid.uuid4()}"
        offer = {"resources": {"slots": 64}, "task_types": [self.target.task_type], "labels": self.target.labels}
        body = {"id": self.path.removeprefix("/agents/"), **offer}
        answer = self.ask("POST", "/agents", "register", (200, 201), body)
        if not answer:
            raise StopUser
        self.agent_epoch = answer["agent_epoch"]
        # The attempts whose results have not been acknowledged yet, oldest first.
        self.held: list[dict] = []
        self.singles: set[str] = set()
        self.background = [gevent.spawn(self.listen), gevent.spawn(self.beat)]
        for greenlet in self.background:
            greenlet.link_exception(lambda failed: self.fail("agent", failed.exception))

    def on_stop(self) -> None:
        if hasattr(self, "background"):
            gevent.killall(self.background)
            self.ask("DELETE", self.path, "leave", (200,))

    def listen(self) -> None:
        for sequence in itertools.count(1):
            body = {"agent_epoch": self.agent_epoch, "seq": sequence, "held": self.held}
            with self.client.post(
                f"/api/v1{self.path}/stream", name="open stream", json=body, stream=True, catch_response=True
            ) as answer:
                is_open = self.judge(answer, (200,))
            with contextlib.closing(answer):
                for line in answer.iter_lines(chunk_size=None) if is_open else ():
                    if assignment := json.loads(line).get("assign"):
                        self.held.append({"task_id": assignment["task_id"], "epoch": assignment["epoch"]})
                        if assignment["task_data"] == SINGLE:
                            self.singles.add(assignment["task_id"])
            gevent.sleep(RETRY_S)

    def beat(self) -> None:
        while True:
            body = {"agent_epoch": self.agent_epoch, "held": self.held}
            answer = self.ask("POST", f"{self.path}/heartbeat", "heartbeat", (200,), body)
            gevent.sleep(answer["heartbeat_ms"] / 1000 if answer else RETRY_S)

    @task
    def report(self) -> None:
        results = [{**attempt, "status": "completed", "result": {"ok": True}} for attempt in self.held]
        body = {"agent_epoch": self.agent_epoch, "results": results}
        if results and (answer := self.ask("POST", f"{self.path}/report", "report", (200,), body)):
            del self.held[: len(results)]
            for result, item in zip(results, answer["results"], strict=True):
                if not item["accepted"]:
                    self.fail("report", ValueError(f"a result was rejected with {item['problem']['code']}"))
                elif result["task_id"] in self.singles:
                    self.singles.remove(result["task_id"])
                    self.load.completed += 1
