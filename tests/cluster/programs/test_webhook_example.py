"""Sends signed deliveries to `examples/webhook.py`, which runs under uvicorn in front of a real node."""

import json
import re
import socket
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest
from standardwebhooks import Webhook

from taskquorum import Agent, Client, ConflictError, Context, TaskState
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.http_proxy import Fault, HttpProxy
from tests.support.ports import held_ports
from tests.support.process import Process
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster

EXAMPLES = Path(__file__).parents[3] / "examples"
SECRETS = {"shop": "whsec_c2hvcCBzZWNyZXQ=", "bank": "whsec_YmFuayBzZWNyZXQ="}
BODY_BYTES_MAX = 256 * 1024


class Receiver(Process):
    """The example's web server."""

    def __init__(self, server: str, port: int, **environment: str) -> None:
        command = [sys.executable, "-m", "uvicorn", "--app-dir", str(EXAMPLES), "webhook:app", "--port", str(port)]
        super().__init__(
            command, environment={"TASKQUORUM_SERVER": server, "WEBHOOK_SECRETS": json.dumps(SECRETS), **environment}
        )
        self.port = port

    def _is_listening(self) -> bool:
        assert self.alive
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def post(self, body: bytes, headers: dict[str, str], sender: str = "shop") -> httpx.Response:
        # Wait here and not at startup, so that the receiver, the node and the agent start in parallel.
        until(self._is_listening, "the receiver listens")
        url = f"http://127.0.0.1:{self.port}/webhooks/{sender}"
        return httpx.post(url, content=body, headers=headers, timeout=TIMEOUT_S, trust_env=False)

    def deliver(self, delivery: str, event: Any, sender: str = "shop") -> httpx.Response:
        body = event if isinstance(event, bytes) else json.dumps(event).encode()
        return self.post(body, signed(delivery, body, sender), sender)


def signed(delivery: str, body: bytes, sender: str = "shop", age: timedelta = timedelta()) -> dict[str, str]:
    sent = datetime.now(UTC) - age
    signature = Webhook(SECRETS[sender]).sign(delivery, sent, body)
    return {"webhook-id": delivery, "webhook-timestamp": str(int(sent.timestamp())), "webhook-signature": signature}


def accepted(response: httpx.Response) -> str:
    """Returns the task id of a delivery that must have been accepted."""
    assert response.status_code == 202, response.text
    return response.json()["task_id"]


def task_ids(client: Client) -> set[str]:
    return {task["id"] for task in client.list(limit=1000).items}


def finished(client: Client, task_id: str) -> TaskState:
    return client.wait(task_id, timeout_s=TIMEOUT_S)


@contextmanager
def receiver_of(server: str, **environment: str) -> Iterator[Receiver]:
    with held_ports(1) as (port,), Receiver(server, port, **environment) as receiver:
        yield receiver


def handled(log: Path) -> list[Any]:
    """Returns the events that the example's agent has printed, in order."""
    # The events are flat objects. Concurrent tasks can print theirs on the same line.
    return [json.loads(event) for event in re.findall(r'\{".*?\}', log.read_text())]


@pytest.fixture(scope="module")
def receiver(shared: Cluster) -> Iterator[Receiver]:
    with receiver_of(shared.servers) as receiver:
        yield receiver


@pytest.fixture(scope="module")
def log(shared: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Starts the agent of `examples/webhook.py`, and yields the path of the file that receives the agent's output."""
    log = tmp_path_factory.mktemp("webhook") / "agent.log"
    environment = {"TASKQUORUM_SERVER": shared.servers, "PYTHONUNBUFFERED": "1"}
    with Process([sys.executable, str(EXAMPLES / "webhook.py")], log, environment):
        yield log


@pytest.fixture
def client(shared: Cluster, log: Path) -> Iterator[Client]:
    with Client(shared.servers) as client:
        yield client


@pytest.fixture(scope="module")
def agentless() -> Iterator[tuple[Cluster, Receiver]]:
    """A second node and its receiver, for the tests that kill the node or change its retention."""
    cluster = Cluster(1)
    with receiver_of(cluster.servers) as receiver, cluster:
        yield cluster, receiver


@pytest.fixture
def delivery() -> str:
    return f"msg_{uuid.uuid4().hex}"


@pytest.mark.slow
def test_a_retry_starts_no_task_even_after_the_first_has_finished(
    receiver: Receiver, client: Client, log: Path, delivery: str
) -> None:
    before, event = task_ids(client), {"order": delivery}
    (task_id,) = {accepted(receiver.deliver(delivery, event)) for _ in range(3)}
    assert task_id == str(uuid.uuid5(uuid.NAMESPACE_URL, f"default/shop/{delivery}"))
    assert finished(client, task_id).succeeded

    assert accepted(receiver.deliver(delivery, event)) == task_id
    assert client.get(task_id).succeeded
    assert task_ids(client) - before == {task_id}
    assert handled(log).count(event) == 1


@pytest.mark.parametrize("customer", [None, "acme"])
@pytest.mark.parametrize("bodies", [1, 4])
def test_concurrent_retries_start_one_task(
    receiver: Receiver, client: Client, log: Path, delivery: str, customer: str | None, bodies: int
) -> None:
    before = task_ids(client)
    events = [{"order": delivery, "customer": customer, "version": number % bodies} for number in range(16)]
    with ThreadPoolExecutor(len(events)) as senders:
        (task_id,) = set(senders.map(lambda event: accepted(receiver.deliver(delivery, event)), events))
    assert finished(client, task_id).succeeded
    assert task_ids(client) - before == {task_id}
    assert sum(event in events for event in handled(log)) == 1


def test_another_body_with_the_same_id_is_acknowledged_and_dropped(receiver: Receiver, client: Client, delivery: str) -> None:
    task_id = accepted(receiver.deliver(delivery, {"amount": 1}))
    assert accepted(receiver.deliver(delivery, {"amount": 2, "customer": "other"})) == task_id
    assert client.get(task_id)["task_data"] == {"amount": 1}


def test_the_same_id_from_another_sender_is_another_task(receiver: Receiver, client: Client, delivery: str) -> None:
    before = task_ids(client)
    started = {accepted(receiver.deliver(delivery, {}, sender)) for sender in SECRETS}
    assert len(started) == 2
    assert task_ids(client) - before == started


@pytest.mark.parametrize("escaped", [False, True])
def test_text_beyond_ascii_reaches_the_agent(receiver: Receiver, client: Client, log: Path, delivery: str, escaped: bool) -> None:
    event = {"order": delivery, "customer": "Zoë 🐝", "メモ": "Grüße 👩‍👩‍👧"}
    task_id = accepted(receiver.deliver(delivery, json.dumps(event, ensure_ascii=escaped).encode()))
    assert finished(client, task_id).succeeded
    assert event in handled(log)


def test_a_delivery_that_cannot_be_verified_is_rejected(receiver: Receiver, client: Client, delivery: str) -> None:
    before, body = task_ids(client), b'{"amount": 1}'
    rejected = {
        "no signature": {},
        "another body": signed(delivery, b'{"amount":1}'),
        "another id": signed(delivery, body) | {"webhook-id": "msg_other"},
        "another sender's secret": signed(delivery, body, "bank"),
        "a malformed signature": signed(delivery, body) | {"webhook-signature": "v1"},
        "an old timestamp": signed(delivery, body, age=timedelta(minutes=6)),
        "a future timestamp": signed(delivery, body, age=timedelta(minutes=-6)),
    }
    assert {case: receiver.post(body, headers).status_code for case, headers in rejected.items()} == dict.fromkeys(rejected, 401)
    assert receiver.post(body, signed(delivery, body), "stranger").status_code == 404
    assert task_ids(client) == before


@pytest.mark.parametrize(
    "body",
    [
        pytest.param(b"", id="empty"),
        pytest.param(b"amount=1", id="form"),
        pytest.param(b"[1]", id="array"),
        pytest.param(b'{"name": "\xff"}', id="not UTF-8"),
        pytest.param(b'{"amount": NaN}', id="NaN"),
        pytest.param(rb'{"name": "\ud83d"}', id="half an emoji"),
        pytest.param(b'{"a":' * 100 + b"1" + b"}" * 100, id="too deep for the cluster"),
        pytest.param(b"[" * 200_000, id="too deep for the parser"),
        pytest.param(b'{"customer": "%s"}' % (b"x" * 300), id="long customer"),
        pytest.param(rb'{"customer": "a\u0000"}', id="NUL in the customer"),
    ],
)
def test_a_body_that_cannot_be_stored_is_rejected(receiver: Receiver, client: Client, delivery: str, body: bytes) -> None:
    before = task_ids(client)
    assert receiver.deliver(delivery, body).status_code == 400
    assert task_ids(client) == before


def test_the_size_of_a_body_is_limited(receiver: Receiver, delivery: str) -> None:
    assert receiver.deliver(delivery, b"{}".ljust(BODY_BYTES_MAX + 1)).status_code == 413
    accepted(receiver.deliver(delivery, b"{}".ljust(BODY_BYTES_MAX)))


def test_a_killed_receiver_leaves_one_task(shared: Cluster, receiver: Receiver, client: Client, log: Path, delivery: str) -> None:
    """Kills the receiver after its task has been stored, but before it has responded to the sender.

    The proxy forwards each submit and replaces the response with an error, so the receiver keeps retrying until it is killed.
    """
    before, event, proxy = task_ids(client), {"order": delivery}, HttpProxy(shared.servers)
    proxy.fault = lambda path, body: Fault(502, forwards=True)
    with proxy.serving(), receiver_of(proxy.url) as doomed, ThreadPoolExecutor(1) as sender:
        response = sender.submit(doomed.deliver, delivery, event)
        (task_id,) = until(lambda: task_ids(client) - before, "the task is stored")
        doomed.kill()
        assert isinstance(response.exception(TIMEOUT_S), httpx.TransportError)

    assert accepted(receiver.deliver(delivery, event)) == task_id
    assert finished(client, task_id).succeeded
    assert task_ids(client) - before == {task_id}
    assert handled(log).count(event) == 1


@pytest.mark.slow
def test_a_delivery_during_an_outage_succeeds_when_it_is_retried(agentless: tuple[Cluster, Receiver]) -> None:
    cluster, receiver = agentless
    with Client(cluster.servers) as client:
        node, before = cluster.leader(), task_ids(client)
        earlier = accepted(receiver.deliver("earlier", {}))
        node.kill()
        assert receiver.deliver("later", {}).status_code == 503

        cluster.restart(node)
        later = accepted(receiver.deliver("later", {}))
        assert accepted(receiver.deliver("earlier", {})) == earlier
        assert task_ids(client) - before == {earlier, later}
        client.cancel_many(task_type="handle_event")


def test_order_failure_and_retention_in_a_session(agentless: tuple[Cluster, Receiver]) -> None:
    """A repeated delivery neither reorders events nor reruns a failed task, unless retention has deleted that task."""
    numbers: list[int] = []
    cluster, receiver = agentless
    with Client(cluster.servers) as client:

        def deliver(number: int) -> str:
            return accepted(receiver.deliver(f"msg_{number}", {"customer": "acme", "number": number}))

        failing, second, third, *_ = [deliver(number) for number in (0, 2, 1, 2, 0)]
        assert [client.get(task_id).status for task_id in (second, third)] == ["blocked", "blocked"]

        broken = Agent(cluster.servers, drain_grace_s=0)

        @broken.task("handle_event", retry=1)
        def fail_the_first(ctx: Context, event: dict[str, int]) -> None:
            if event["number"] == 0:
                raise ValueError("the order is unknown")
            numbers.append(event["number"])

        with agent_in_thread(broken):
            assert finished(client, third).succeeded
            assert (deliver(0), client.get(failing).status) == (failing, "failed")
        assert numbers == [2, 1]
        with pytest.raises(ConflictError):
            client.retry(failing)

        client.put_document("settings", "", {"retention": {"tasks_max": 0, "tasks_bytes_max": 1}})
        until(lambda: not task_ids(client), "retention has deleted the tasks")
        assert deliver(2) == second
        assert client.get(second).status == "ready"


def test_two_tenants_that_get_the_same_delivery_each_get_a_task(shared: Cluster, receiver: Receiver, client: Client) -> None:
    with receiver_of(shared.servers, WEBHOOK_TENANT="staging") as other:
        ids = [accepted(one.deliver("msg_for_both", {"order": 1})) for one in (receiver, other)]
    assert [client.get(task_id)["tenant"] for task_id in ids] == ["default", "staging"]
