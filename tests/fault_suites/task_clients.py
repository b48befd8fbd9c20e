"""Task queue clients and agents that record a history.

Clients repeatedly submit the same few tasks, by idempotency key or by id, and read and cancel them. Agents read a stream, hold
each attempt for a while, and then complete it with a report to a random node. They send some results twice, and some after they
have abandoned the attempt.
"""

import asyncio
import contextlib
import uuid
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from tests.fault_suites.asking import Answer, Client
from tests.fault_suites.history import History, now_us
from tests.support.cluster import Node
from tests.support.stream_agent import Attempt, StreamAgent, outcome_of

CLIENTS = 8
AGENTS = 4
ACTIVE = 10
# Clients stop using a task after this many operations. Agents may still work on it.
OPERATIONS_A_TASK = 30
TURN_MS = 150
HELD_MAX = 8
# Probabilities that an agent silently abandons an attempt, completes it twice, or completes an abandoned attempt later.
FORGETS, TWICE, LATE = 0.08, 0.15, 0.5


class Tasks:
    """Runs the task clients and agents, and tracks the tasks in use and their ids."""

    def __init__(self, run: str, history: History, nodes: Sequence[Node], seed: int, reading: str = "") -> None:
        self.history = history
        # Set this to stop each client after its current operation. A cancelled operation would be missing from the history.
        self.over = False
        self.ids: dict[str, str] = {}
        self._run = run
        self._nodes = nodes
        self._seed = seed
        self._reading = reading
        self._numbers = list(range(ACTIVE))
        self._used = [0] * ACTIVE
        self._results = 0

    def name(self, slot: int) -> str:
        """Returns the name of the task in `slot` and counts one use of it. Every second task uses its name as its id."""
        number = self._numbers[slot]
        self._used[slot] += 1
        if self._used[slot] >= OPERATIONS_A_TASK:
            self._used[slot] = 0
            self._numbers[slot] = max(self._numbers) + 1
        if number % 2:
            return f"{self._run}-{number}"
        name = str(uuid.uuid5(uuid.NAMESPACE_OID, f"{self._run}-{number}"))
        self.named(name, name)
        return name

    def named(self, name: str, task_id: str) -> None:
        """Records the id of the task `name`. Only the first id is kept."""
        self.ids.setdefault(name, task_id)

    def clients(self) -> list[asyncio.Task[None]]:
        """Starts clients and agents."""
        clients = [asyncio.create_task(self._client(number)) for number in range(CLIENTS)]
        return clients + [asyncio.create_task(self._agent(number)) for number in range(AGENTS)]

    async def _client(self, number: int) -> None:
        client = Client(self.history, self._nodes, self._seed * 1000 + 100 + number, self._reading)
        try:
            while not self.over:
                name = self.name(client.choice.randrange(ACTIVE))
                dice = client.choice.random()
                if dice < 0.35 or name not in self.ids:
                    await self._submit(client, name)
                elif dice < 0.97:
                    await read(client, name, self.ids[name])
                else:
                    answer = await client.ask("POST", f"/tasks/{self.ids[name]}/cancel", {"mode": "kill"})
                    client.note(answer, ("task", name), "cancel", None, _changed(answer))
        finally:
            client.close()

    async def _submit(self, client: Client, name: str) -> None:
        # The name goes into the task data, so that agents know it even if the submit's response was lost.
        body = {"task_type": self._run, "task_data": {"name": name}} | (
            {"id": name} if name in self.ids and self.ids[name] == name else {}
        )
        if "id" not in body:
            body["idempotency_key"] = name
        answer = await client.ask("POST", "/tasks/distributed", body)
        shown = None
        if answer.status == 202:
            self.named(name, answer.body["id"])
            shown = {"ok": True, "task": {"id": answer.body["id"]}}
        client.note(answer, ("task", name), "submit", None, shown or {"ok": False, "task": None})

    async def _agent(self, number: int) -> None:
        client = Client(self.history, self._nodes, self._seed * 1000 + 200 + number)
        nodes = client.choice.sample(list(self._nodes), len(self._nodes))
        connection = StreamAgent(nodes, f"{self._run}-agent-{number}", self._run, HELD_MAX)
        agent = _Agent(self, client, connection)
        try:
            while not self.over:
                with contextlib.suppress(TimeoutError):  # The faults can keep the cluster down for longer than the agent retries.
                    await agent.turn()
        finally:
            connection.close()
            client.close()

    def result(self) -> int:
        """Returns a result that no other completion uses."""
        self._results += 1
        return self._results


class _Agent:
    """Decides when a `StreamAgent` completes or abandons its attempts, and records its operations."""

    def __init__(self, tasks: Tasks, client: Client, connection: StreamAgent) -> None:
        self.tasks = tasks
        self.client = client
        self.connection = connection
        self.is_registered = False
        self.turns_left: dict[Attempt, int] = {}
        self.names: dict[str, str] = {}
        """Maps task ids to task names. It has at most one entry per task of the run."""
        self.abandoned: list[Attempt] = []

    async def turn(self) -> None:
        """Registers if necessary. Otherwise it completes the attempts that are due and receives new ones."""
        choice, connection = self.client.choice, self.connection
        if not self.is_registered:
            await asyncio.to_thread(connection.register)
            self.is_registered = True
        self.turns_left = {attempt: turns - 1 for attempt, turns in self.turns_left.items() if attempt in connection.held}
        for attempt in [attempt for attempt, turns in self.turns_left.items() if turns < 0]:
            if choice.random() < FORGETS:
                connection.abandon(attempt)
                self.abandoned.append(attempt)
                continue
            await self._complete(attempt)
            if choice.random() < TWICE:
                await self._complete(attempt)
        if self.abandoned and choice.random() < 0.02:
            attempt = self.abandoned.pop(0)
            if choice.random() < LATE:
                await self._complete(attempt)
        await self._receive()

    async def _complete(self, attempt: Attempt) -> None:
        """The report is sent only once, because the history needs the outcome of each request."""
        connection, result = self.connection, self.tasks.result()
        answer = await self.client.ask("POST", f"/agents/{connection.name}/report", connection.completion(attempt, result))
        if answer.status == 200:
            connection.held.discard(attempt)
            status, body = outcome_of(answer.body)
            answer = replace(answer, status=status, body=body)
        elif answer.status in (404, 409):  # The registration has ended, so the result was not proposed.
            return
        argument = {"agent": connection.name, "epoch": attempt[1], "result": result}
        self.client.note(answer, ("task", self.names[attempt[0]]), "complete", argument, _completed(answer))

    async def _receive(self) -> None:
        called_us = now_us()
        assignments = await asyncio.to_thread(self.connection.receive, TURN_MS)
        answer = Answer(200, None, called_us, now_us() + 1, self.connection.node.name)
        self.is_registered = assignments is not None
        for item in assignments or ():
            self.turns_left[item["task_id"], item["epoch"]] = self.client.choice.randrange(4)
            name = self.names[item["task_id"]] = item["task_data"]["name"]
            argument = {"agent": self.connection.name, "epoch": item["epoch"]}
            self.client.note(answer, ("task", name), "hand_over", argument, {"ok": True})


def _changed(answer: Answer) -> dict[str, Any]:
    """Converts a response to the history format, with the task's state after the change or at the time of the rejection."""
    body = answer.body or {}
    if answer.status == 200:
        return {"ok": True, "task": {"id": body["id"], "status": body["status"], "epoch": body["epoch"]}}
    if answer.status == 409:
        holder = body["holder"] or {}
        return {"ok": False, "task": {"status": body["task_status"], "epoch": body["epoch"], "agent": holder.get("agent_id")}}
    return {"ok": False, "task": None}


def _completed(answer: Answer) -> dict[str, Any]:
    return {"ok": True, "task": None} if answer.status == 200 else _changed(answer)


async def read(client: Client, name: str, task_id: str) -> bool:
    """Reads a task. Returns whether the read got a definite response."""
    answer = await client.ask("GET", f"/tasks/distributed/{task_id}{client.reading}")
    shown = None
    if answer.status == 200:
        task = answer.body
        shown = {"id": task["id"], "status": task["status"], "epoch": task["epoch"], "agent": task["assigned_agent_id"]}
        if task["status"] == "completed":
            shown["result"] = task["result"]
    client.note(answer, ("task", name), "get", None, {"ok": True, "task": shown})
    return answer.outcome == "answered"
