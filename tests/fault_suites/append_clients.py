"""Clients that append to lists and read them, in transactions over a few keys at a time.

A list is a key whose value is a JSON array. To append, a client reads the key and writes the longer array on the condition that
the revision is unchanged. All operations of a transaction are sent in one request. A third of the transactions only read, and
some of these read a range of keys.
"""

import asyncio
from collections.abc import Sequence
from typing import Any

from tests.fault_suites.append import Append, Outcome, Read, Txn
from tests.fault_suites.asking import Answer, Client
from tests.fault_suites.history import History
from tests.support.cluster import Node

CLIENTS = 12
ACTIVE = 5
# A list is retired after this many appends, because every append rewrites the whole list.
APPENDS_A_LIST = 100
STEPS_MAX = 4


class Lists:
    """Runs the list clients, and tracks the lists in use and the history of transactions."""

    def __init__(self, run: str, asked: History, nodes: Sequence[Node], seed: int) -> None:
        self.over = False
        self.history: list[Txn] = []
        self._run = run
        self._asked = asked
        self._nodes = nodes
        self._seed = seed
        self._appended = [0] * ACTIVE
        self._names = list(range(ACTIVE))
        self._element = 0

    @property
    def names(self) -> list[str]:
        """The keys of all lists that the clients may have appended to in this run."""
        return [f"{self._run}/{number:05}" for number in range(max(self._names) + 1)]

    def clients(self) -> list[asyncio.Task[None]]:
        """Starts the clients."""
        return [asyncio.create_task(self._client(number)) for number in range(CLIENTS)]

    async def _client(self, number: int) -> None:
        client = Client(self._asked, self._nodes, self._seed * 1000 + number)
        try:
            while not self.over:
                if client.choice.random() < 0.1:
                    await self._read_range(client)
                else:
                    await self._transact(client)
        finally:
            client.close()

    def _draw(self, client: Client) -> list[tuple[str, int | None]]:
        """Draws the operations of a transaction as (list, element) pairs, in order. An element of None means a read."""
        steps: list[tuple[str, int | None]] = []
        only_reads = client.choice.random() < 0.25
        for _ in range(client.choice.randint(1, STEPS_MAX)):
            slot = client.choice.randrange(ACTIVE)
            name = f"{self._run}/{self._names[slot]:05}"
            if only_reads or client.choice.random() < 0.5:
                steps.append((name, None))
                continue
            self._element += 1
            steps.append((name, self._element))
            self._appended[slot] += 1
            if self._appended[slot] >= APPENDS_A_LIST:
                self._appended[slot] = 0
                self._names[slot] = max(self._names) + 1
        return steps

    async def _transact(self, client: Client) -> None:
        steps = self._draw(client)
        lists: dict[str, tuple[int, list[int]]] = {}
        for name in {name for name, element in steps if element is not None}:
            answer = await client.ask("GET", f"/state/{name}")
            if answer.outcome != "answered":
                return
            lists[name] = (answer.body["revision"], answer.body["value"]) if answer.status == 200 else (0, [])
        conditions = [{"key": name, "field": "revision", "op": "eq", "value": revision} for name, (revision, _) in lists.items()]
        now = {name: list(elements) for name, (_, elements) in lists.items()}
        operations: list[dict[str, Any]] = []
        for name, element in steps:
            if element is None:
                operations.append({"get": {"key": name}})
            else:
                now[name].append(element)
                operations.append({"put": {"key": name, "value": list(now[name])}})
        answer = await client.ask("POST", "/txn", {"if": conditions, "then": operations})
        self._note(answer, steps)

    def _note(self, answer: Answer, steps: list[tuple[str, int | None]]) -> None:
        outcome: Outcome = "unknown"
        if answer.outcome == "none" or (answer.status == 200 and not answer.body["succeeded"]):
            outcome = "fail"
        elif answer.outcome == "answered":
            if answer.status != 200:
                raise AssertionError(f"{answer.node} sent an unexpected response: {answer.status} {answer.body}")
            outcome = "ok"
        done: list[Read | Append] = []
        for position, (name, element) in enumerate(steps):
            if element is not None:
                done.append(Append(name, element))
            elif outcome == "ok":
                done.append(Read(name, answer.body["results"][position]["value"] or []))
        self._add(Txn(answer.called_us, answer.returned_us, outcome, done))

    async def _read_range(self, client: Client) -> None:
        """Reads all lists that are in use with a single range read."""
        names = [f"{self._run}/{number:05}" for number in self._names]
        answer = await client.ask("GET", f"/state?prefix={self._run}/&limit=1000&cursor={min(names)[:-1]}")
        if answer.outcome != "answered" or answer.status != 200 or answer.body["next_cursor"]:
            return
        there = {item["key"]: item["value"] for item in answer.body["items"]}
        reads = [Read(name, there.get(name, [])) for name in names]
        self._add(Txn(answer.called_us, answer.returned_us, "ok", reads))

    def _add(self, txn: Txn) -> None:
        self.history.append(txn)
        self._asked.operations += len(txn.operations)
        self._asked.unknown += txn.outcome == "unknown"

    async def final(self) -> dict[str, list[int]]:
        """Reads every list from every node, checks that the nodes agree, and returns the lists."""
        found: list[dict[str, list[int]]] = []
        for node in self._nodes:
            client = Client(self._asked, [node], self._seed)
            lists: dict[str, list[int]] = {}
            for name in self.names:
                answer = await client.ask("GET", f"/state/{name}", timeout_s=10.0)
                while answer.outcome != "answered":
                    answer = await client.ask("GET", f"/state/{name}", timeout_s=10.0)
                lists[name] = answer.body["value"] if answer.status == 200 else []
            client.close()
            found.append(lists)
        if any(other != found[0] for other in found):
            raise AssertionError("the nodes returned different values for linearizable reads of the same lists")
        return found[0]
