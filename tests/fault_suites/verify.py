"""Generates load that records every acknowledgement, and verifies that the nodes kept all acknowledged writes.

Example:
    with Load(cluster, run="r7") as load:
        load.wait_for(50)
        ...  # Inject a fault and heal it.
        load.wait_for(50)
    counts = verify(cluster, load.ledger, run="r7")  # Raises Violation.
"""

import asyncio
import http.client
import json
import random
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

import orjson

from tests.fault_suites.ledger import OP_LABEL, Ack, Ledger, complaint, judge
from tests.fault_suites.suite import Counts, Violation
from tests.fault_suites.writers import Writers
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until
from tests.support.wire import Connection

# Timeout of one request, after which it is retried on a random node.
ATTEMPT_S = 3.0
# Delay between retries, so that a cluster without a leader is not flooded with requests.
PAUSE_S = 0.02
# Time limit for all nodes to become ready and reach the same state after the faults are healed.
CONVERGE_S = 60.0
PAGE = 1000


class Load(Writers):
    """Clients that submit tasks to random nodes for the duration of a `with` block.

    Each submit is retried with the same idempotency key until it is acknowledged, so every retry after an unknown outcome also
    tests deduplication.

    Args:
        run: The task type. Checks only look at the tasks of one run, so runs can share a cluster.
        clients: Maximum number of concurrent requests.
        rate: Total submits per second. By default there is no limit.
    """

    def __init__(
        self, cluster: Cluster, run: str, seed: int = 0, clients: int = 8, rate: float | None = None, nodes: Iterable[Node] = ()
    ) -> None:
        super().__init__(run, "trust-load")
        self.cluster = cluster
        self._nodes = list(nodes)
        self._seed = seed
        self._client_count = clients
        self._pause_s = clients / rate if rate else 0.0
        self._going = asyncio.Event()
        self._going.set()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Prevents new requests for the duration of the context. Requests in flight continue."""
        self._loop.call_soon_threadsafe(self._going.clear)
        try:
            yield
        finally:
            self._loop.call_soon_threadsafe(self._going.set)

    @property
    def acknowledged(self) -> int:
        return len(self.ledger.acks)

    def wait_for(self, more: int, timeout_s: float = 30.0) -> None:
        """Waits until `more` additional writes are acknowledged. Raises TimeoutError if that takes too long."""
        wanted = self.acknowledged + more
        self.wait(lambda: self.acknowledged >= wanted, f"{more} more writes are acknowledged", timeout_s)

    def first_sent_after(self, moment: float, timeout_s: float = 30.0) -> Ack:
        """Waits for and returns the earliest acknowledgement of a request sent after `moment`. May raise TimeoutError."""
        self.wait(lambda: self._after(moment) is not None, "a write that was sent after the fault is acknowledged", timeout_s)
        found = self._after(moment)
        assert found is not None
        return found

    def _after(self, moment: float) -> Ack | None:
        return min((ack for ack in list(self.ledger.acks.values()) if ack.sent_at > moment), key=lambda a: a.at, default=None)

    async def _clients(self) -> None:
        async with asyncio.TaskGroup() as group:
            for number in range(self._client_count):
                group.create_task(self._client(number))

    async def _client(self, number: int) -> None:
        choice = random.Random(self._seed * 1_000 + number)
        connections: dict[str, Connection] = {}
        count = 0
        try:
            while True:
                began = time.monotonic()
                key = f"{self.run}-{number}-{count}"
                count += 1
                await self._until_acknowledged(key, connections, choice)
                left = self._pause_s - (time.monotonic() - began)
                if left > 0:
                    await asyncio.sleep(left)
        finally:
            for connection in connections.values():
                connection.close()

    async def _until_acknowledged(self, key: str, connections: dict[str, Connection], choice: random.Random) -> None:
        while True:
            await self._going.wait()
            # Look up the nodes each time, because nodes can join and leave while the load runs.
            node = choice.choice(self._nodes or list(self.cluster.nodes.values()))
            connection = connections.setdefault(node.name, Connection(node.host, node.http_port))
            sent_at = time.monotonic()
            status, raw = await self._submit(connection, key, ATTEMPT_S)
            if status == 202:
                ack = Ack(key, orjson.loads(raw)["id"], sent_at, time.monotonic(), node.name)
                with self._told:
                    self.ledger.acknowledge(ack)
                    self._told.notify_all()
                return
            if 400 <= status < 500 and status not in (408, 409, 425, 429):
                raise AssertionError(f"a submit was rejected: {status} {raw[:300]!r}")
            await asyncio.sleep(PAUSE_S)


def status_of(node: Node) -> dict[str, object] | None:
    """Returns the cluster status as this node reports it, or None if the request fails."""
    answer = node.try_call("GET", "/cluster/status")
    return answer.body if answer is not None and answer.status == 200 else None


def converged(nodes: Iterable[Node]) -> dict[str, object] | None:
    """Returns the cluster status if all nodes have applied the same index, and None otherwise.

    Raises `Violation` if their state hashes differ at the same index.
    """
    views = {node.name: status_of(node) for node in nodes}
    hashes: dict[object, dict[str, object]] = {}
    for name, view in views.items():
        if view is None:
            return None
        state = view["state_hash"]
        assert isinstance(state, dict)
        if state["agrees"] is False:
            raise Violation(f"{name} reports that a replica's state differs from its own: {json.dumps(state)}")
        hashes.setdefault(state["index"], {})[name] = state["hash"]
    for index, by_node in hashes.items():
        if len(set(by_node.values())) > 1:
            raise Violation(f"the nodes' states differ at index {index}: {json.dumps(by_node)}")
    return next(iter(views.values())) if len(hashes) == 1 else None


class Held(NamedTuple):
    """One node's list of tasks.

    `keys` maps each idempotency key to its task ids. `revisions` has the revision of each page of the list, so it has several
    items if the node applied a write between two pages.
    """

    keys: dict[str, list[str]]
    revisions: set[int]


def held(node: Node, run: str) -> Held:
    """Lists the tasks of the type `run` from this node's own copy of the state, without asking the leader."""
    found = Held({}, set())
    cursor = ""
    while True:
        path = f"/tasks/distributed?task_type={run}&limit={PAGE}&consistency=local"
        answer = node.call("GET", path + (f"&cursor={cursor}" if cursor else ""), timeout_s=20)
        if answer.status != 200:
            raise RuntimeError(f"{node.name} failed to list its tasks: {answer.status} {answer.raw[:300]!r}")
        found.revisions.add(answer.body["revision"])
        for item in answer.body["items"]:
            found.keys.setdefault(item["labels"].get(OP_LABEL, ""), []).append(item["id"])
        cursor = answer.body["next_cursor"]
        if not cursor:
            return found


def held_at_one_revision(nodes: list[Node], run: str) -> dict[str, dict[str, list[str]]] | None:
    """Returns each node's task ids by idempotency key, or None unless all nodes were read at the same revision.

    Equal revisions in the nodes' statuses do not prove that, because a status is some milliseconds old.
    """
    if converged(nodes) is None:
        return None
    lists = {node.name: held(node, run) for node in nodes}
    revisions = {revision for found in lists.values() for revision in found.revisions}
    if len(revisions) > 1 or converged(nodes) is None:
        return None
    return {name: found.keys for name, found in lists.items()}


def verify(cluster: Cluster, ledger: Ledger, run: str, timeout_s: float = CONVERGE_S) -> Counts:
    """Waits until all nodes converge, and checks that each of them has every acknowledged write exactly once.

    Returns:
        The counts `acknowledged`, `unknown` (sent but never acknowledged), `lost` and `doubled`.

    Raises:
        Violation: The nodes did not converge in time, have different states, or lost or duplicated a write.
    """
    nodes = list(cluster.nodes.values())
    deadline = time.monotonic() + timeout_s
    try:
        until(lambda: all(node.ready() for node in nodes), "all nodes are ready", timeout_s)
        left_s = deadline - time.monotonic()
        held_by = until(lambda: held_at_one_revision(nodes, run), "all nodes have applied the same entries", left_s)
    except (TimeoutError, RuntimeError, Violation) as error:
        differs = isinstance(error, Violation)
        found = str(error) if differs else f"the cluster did not converge: {error}"
        # Diverged or fenced nodes are often a symptom of a lost write, so report both problems.
        wrong = complaint(ledger, held_by_those_that_answer(nodes, run))
        raise Violation(f"{found}; {wrong}" if wrong else found) from error
    return judge(ledger, held_by)


def held_by_those_that_answer(nodes: Iterable[Node], run: str) -> dict[str, dict[str, list[str]]]:
    """Returns the task ids by idempotency key for each node. A node that is down or refuses the read is left out."""
    found = {}
    for node in nodes:
        with suppress(OSError, http.client.HTTPException, RuntimeError):
            found[node.name] = held(node, run).keys
    return found
