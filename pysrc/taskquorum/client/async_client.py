"""The asynchronous client: every call of the HTTP API that a program needs.

One `AsyncClient` belongs to one event loop and may be used by many coroutines at once. Writes that
make something carry an id or an idempotency key, so that they are repeated safely on another
server when one dies under them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from types import TracebackType
from typing import Any, Literal, Self, overload

import aiohttp

from taskquorum.client.batches import BatchCalls, log_warnings
from taskquorum.client.budgets import BudgetCalls
from taskquorum.client.human_input import HumanInputCalls
from taskquorum.client.lock_calls import LockCalls
from taskquorum.client.operations import page
from taskquorum.client.output import OutputChunk, follow_output
from taskquorum.client.state import StateCalls
from taskquorum.client.task import (
    Dag,
    Page,
    Submitted,
    Task,
    TaskState,
    WatchEvent,
)
from taskquorum.client.transport import (
    DEFAULT_SERVER,
    Answer,
    Credentials,
    Link,
    backoff_s,
    may_repeat,
)
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import decode, encode
from taskquorum.common.offloading import offload_member
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX, SETTLED_STATUSES, WAIT_MS_MAX
from taskquorum.common.urls import segment
from taskquorum.errors import ProblemError, ServerUnreachableError


class AsyncClient(BudgetCalls, BatchCalls, LockCalls, HumanInputCalls, StateCalls):
    """A connection to a cluster: `servers` is one URL, several with commas between, or a list.

    Raises from every call: ProblemError (and its subclasses) for a refusal, ServerUnreachableError when no server
    answered within `timeout_s` (on top of what the call itself waits for).
    """

    def __init__(
        self,
        servers: str | list[str] | tuple[str, ...] = DEFAULT_SERVER,
        *,
        timeout_s: float = 30.0,
        tenant: str | None = None,
        token: str | None = None,
        ca: str | None = None,
    ) -> None:
        """`token` and `ca` as in `Credentials`: the environment's unless given."""
        self.link = Link(servers, timeout_s=timeout_s, credentials=Credentials(token, ca))
        self.tenant = tenant

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections; the client can be used again afterwards."""
        await self.link.close()

    # ---- submit ---------------------------------------------------------------------------------

    @overload
    async def submit(
        self,
        spec: Task | Dag,
        *,
        wait: Literal[False] = False,
        timeout_s: float | None = None,
        idempotency_key: str | None = None,
    ) -> Submitted: ...
    @overload
    async def submit(
        self,
        spec: Task | Dag,
        *,
        wait: Literal[True],
        timeout_s: float | None = None,
        idempotency_key: str | None = None,
    ) -> TaskState: ...
    async def submit(
        self,
        spec: Task | Dag,
        *,
        wait: bool = False,
        timeout_s: float | None = None,
        idempotency_key: str | None = None,
    ) -> Submitted | TaskState:
        """Submits one task or a DAG, durably: it is on a quorum of disks when this returns.

        With `wait` it returns the task (a DAG's parent) once that has ended or is parked, and
        raises TimeoutError after `timeout_s`, which cancels nothing.
        """
        started = time.monotonic()
        wire = self._with_tenant(spec.to_wire())
        if isinstance(spec, Task) and idempotency_key is None:
            wire.setdefault("id", uuid7())
        headers = {"Idempotency-Key": idempotency_key or uuid7()} if "id" not in wire or idempotency_key else {}
        body = await self._submit_body(wire, "the request")
        answer = await self.link.call("POST", "/tasks/distributed", body=body, headers=headers, safe=True)
        submitted = Submitted.from_wire(answer.body, answer.revision)
        if not wait:
            return submitted
        log_warnings([(spec, submitted)])
        left = None if timeout_s is None else max(0.0, timeout_s - (time.monotonic() - started))
        return await self.wait(submitted.id, timeout_s=left)

    async def submit_raw(self, body: bytes, content_type: str = "application/json", key: str | None = None) -> Answer:
        """Submits a body as it is: a task, a DAG, an array, or NDJSON.

        A task or DAG goes under an idempotency key (made up when `key` is None) and is repeated safely.
        Items of an array carry their own, so a lost answer raises ServerUnreachableError instead.
        """
        single = content_type == "application/json" and not body.lstrip().startswith(b"[")
        headers = {"Content-Type": content_type}
        if single or key is not None:
            headers["Idempotency-Key"] = key or uuid7()
        return await self.link.call("POST", "/tasks/distributed", body=body, headers=headers, safe=single)

    async def plan(self, spec: Task | Dag | bytes) -> Mapping[str, Any]:
        """What a submit would come to, taking nothing: its tasks with their expected durations, `critical_path`, `makespan_ms`,
        `cost` and `warnings`. Bytes are a JSON body as it is."""
        body = spec if isinstance(spec, bytes) else await self._submit_body(self._with_tenant(spec.to_wire()), "the task")
        answer = await self.link.call("POST", "/tasks/distributed", params={"dry_run": "true"}, body=body, safe=True)
        shown: Mapping[str, Any] = answer.body
        return shown

    def _with_tenant(self, wire: dict[str, Any]) -> dict[str, Any]:
        if self.tenant is not None:
            wire.setdefault("tenant", self.tenant)
        return wire

    # ---- one task -------------------------------------------------------------------------------

    async def get(self, task_id: str, *, include: Sequence[str] = (), local: bool = False) -> TaskState:
        """The task now. `include` may name `children` and `events`; `local` reads one node's own state."""
        params = {"include": ",".join(include)} if include else {}
        if local:
            params["consistency"] = "local"
        answer = await self.link.call("GET", f"/tasks/distributed/{segment(task_id)}", params=params)
        return TaskState(await self._loaded(answer, answer.body))

    async def wait(self, task_id: str, *, timeout_s: float | None = None, until: str | None = None) -> TaskState:
        """Waits until the task ended or is parked, or reached the status `until`.

        Raises TimeoutError after `timeout_s`; None waits for as long as it takes.
        """
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            wait_ms = WAIT_MS_MAX
            if deadline is not None:
                wait_ms = min(wait_ms, max(0, int((deadline - time.monotonic()) * 1000)))
            params = {"wait_ms": str(wait_ms)} | ({} if until is None else {"until": until})
            path = f"/tasks/distributed/{segment(task_id)}"
            sent_at = time.monotonic()
            answer = await self.link.call("GET", path, params=params, wait_ms=wait_ms)
            state = TaskState(answer.body)
            # An early answer says that the status was reached: the task may have gone on since.
            passed = until is not None and time.monotonic() - sent_at < wait_ms / 1000
            if state.status in SETTLED_STATUSES or state.status == until or passed:
                return await self._with_result(answer, state)
            if deadline is not None and time.monotonic() >= deadline:
                raise TimeoutError(f"task {task_id} is still {state.status}")

    async def _with_result(self, answer: Answer, state: TaskState) -> TaskState:
        """A result too large to be shown inline is fetched apart."""
        if not state.succeeded or "result" in state.raw:
            return await self._with_loaded_result(answer, state.raw)
        return TaskState({**state.raw, "result": await self.result(state.id)})

    async def result(self, task_id: str) -> Any:
        """The task's result. Raises NotFoundError for an unknown task, ConflictError while there is none."""
        answer = await self.link.call("GET", f"/tasks/{segment(task_id)}/result")
        return await self._loaded(answer, answer.body)

    async def events(self, task_id: str) -> list[Mapping[str, Any]]:
        """The task's timeline, oldest first."""
        body = (await self.link.call("GET", f"/tasks/{segment(task_id)}/events")).body
        return list(body["items"] if "items" in body else body["events"]) if isinstance(body, dict) else list(body)

    async def logs(self, task_id: str, *, attempt: int | None = None) -> list[Mapping[str, Any]]:
        """Log lines `{"t", "level", "text"}` of one attempt (default: the newest), at most 64 KiB of them."""
        params = {} if attempt is None else {"attempt": str(attempt)}
        body = (await self.link.call("GET", f"/tasks/{segment(task_id)}/logs", params=params)).body
        if isinstance(body, bytes):
            return [decode(line) for line in body.splitlines() if line.strip()]
        if isinstance(body, dict):
            return list(body.get("items", []))
        return list(body or [])

    async def output(self, task_id: str) -> AsyncIterator[OutputChunk]:
        """Yields what the task's attempts emit, from what is kept until the task has ended or is parked: in order, each byte
        once, over the death of any server. A chunk has `attempt` and `text`, or `is_gap` and the bytes `dropped` (None: not
        known). Raises NotFoundError, and ServerUnreachableError when no server sent it for `timeout_s`."""
        async with aclosing(follow_output(self.link, task_id)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def graph(self, task_id: str) -> Mapping[str, Any]:
        """The DAG around the task as the server draws it."""
        body: Mapping[str, Any] = (await self.link.call("GET", f"/tasks/{segment(task_id)}/graph")).body
        return body

    async def explain(self, task_id: str, *, agents: int | None = None) -> Mapping[str, Any]:
        """Why the task is where it is, what would make it run, and how up to `agents` agents (20) stand to it."""
        params = {} if agents is None else {"agents": str(agents)}
        body: Mapping[str, Any] = (await self.link.call("GET", f"/tasks/{segment(task_id)}/explain", params=params)).body
        return body

    async def cancel(self, task_id: str, *, kill: bool = False, grace_ms: int | None = None) -> Mapping[str, Any]:
        """Cancels the task and its children; `kill` revokes at once instead of asking the agent first."""
        body: dict[str, Any] = {"mode": "kill" if kill else "cooperative"}
        if grace_ms is not None:
            body["grace_ms"] = grace_ms
        return await self._post(f"/tasks/{segment(task_id)}/cancel", body, safe=True)

    async def reschedule(
        self,
        task_id: str,
        *,
        exclude_agents: Sequence[str] = (),
        priority: int | None = None,
        not_before: str | None = None,
    ) -> Mapping[str, Any]:
        """Puts a live task back into the queue; a running attempt is revoked. Raises ConflictError when it ended."""
        body: dict[str, Any] = {}
        if exclude_agents:
            body["exclude_agents"] = list(exclude_agents)
        if priority is not None:
            body["priority"] = priority
        if not_before is not None:
            body["not_before"] = not_before
        return await self._post(f"/tasks/{segment(task_id)}/reschedule", body)

    async def retry(self, task_id: str, *, data: Any = None, budget: Mapping[str, int] | None = None) -> Mapping[str, Any]:
        """Makes a parked or failed task ready again, with its recorded steps. Of a graph that has ended, named by itself or by
        such a task, runs what did not complete. `data` replaces the task's data, `budget` limits of its budget. Raises
        ConflictError in any other status, GoneError when retention has forgotten a part."""
        body = ({} if data is None else {"task_data": data}) | ({} if budget is None else {"budget": dict(budget)})
        if len(encode(body, "the request")) > PAYLOAD_BYTES_MAX:
            task = await self.link.call("GET", f"/tasks/distributed/{segment(task_id)}")
            body = dict(await offload_member(self._blobs(task.body["tenant"]), body, "task_data", PAYLOAD_BYTES_MAX))
        return await self._post(f"/tasks/{segment(task_id)}/retry", body)

    async def steps(self, task_id: str) -> Sequence[Mapping[str, Any]]:
        """The task's recorded steps in order, each with `name`, `status`, and its `result` or `error`. Raises NotFoundError."""
        items: list[Mapping[str, Any]] = []
        after: int | None = 0
        while after is not None:
            answer = await self.link.call("GET", f"/tasks/{segment(task_id)}/steps", params={"after": str(after)})
            items += answer.body["items"]
            after = answer.body["next_after"]
        return items

    # ---- lists ----------------------------------------------------------------------------------

    async def list(
        self,
        *,
        status: str | None = None,
        task_type: str | None = None,
        parent: str | None = None,
        label: str | None = None,
        created_after: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
        count: bool = False,
    ) -> Page:
        """One page of tasks, newest first; `label` is `key=value`, `limit` ≤ 1,000."""
        given = {
            "status": status,
            "task_type": task_type,
            "parent": parent,
            "label": label,
            "created_after": created_after,
            "cursor": cursor,
            "tenant": self.tenant,
            "count": "true" if count else None,
        }
        params = {key: value for key, value in given.items() if value is not None} | {"limit": str(limit)}
        answer = await self.link.call("GET", "/tasks/distributed", params=params)
        return page(answer)

    async def agents(self, *, cursor: str | None = None) -> Page:
        """The agents, with capabilities, load and status."""
        params = {"limit": "1000"} if cursor is None else {"limit": "1000", "cursor": cursor}
        return page(await self.link.call("GET", "/agents", params=params))

    async def agent(self, agent_id: str) -> Mapping[str, Any]:
        body: Mapping[str, Any] = (await self.link.call("GET", f"/agents/{segment(agent_id)}")).body
        return body

    async def drain_agent(self, agent_id: str, *, drain: bool = True) -> Mapping[str, Any]:
        """No new work for the agent; what it holds it finishes. `drain=False` ends that."""
        method = "POST" if drain else "DELETE"
        answer = await self.link.call(method, f"/agents/{segment(agent_id)}/drain", safe=True)
        return dict(answer.body or {})

    async def remove_agent(self, agent_id: str) -> None:
        """The agent leaves: its tasks go back to the queue at once."""
        await self.link.call("DELETE", f"/agents/{segment(agent_id)}", safe=True)

    async def reset_agent(self, agent_id: str) -> Mapping[str, Any]:
        """Forgets what was learned of the agent and what was held against it: one that lost too many leases gets work again."""
        return dict((await self.link.call("POST", f"/agents/{segment(agent_id)}/reset", safe=True)).body)

    # ---- watch ----------------------------------------------------------------------------------

    async def watch(
        self,
        *,
        kinds: Sequence[str] = (),
        task: str | None = None,
        label: str | None = None,
        prefix: str | None = None,
        from_revision: int | None = None,
    ) -> AsyncIterator[WatchEvent]:
        """Yields events until the client is closed, in order, each once, over the death of any server. `prefix` is of keys.

        `from_revision` is inclusive (default: from now on). Raises GoneError when the server no
        longer has the revision to go on from, ServerUnreachableError when no server took the watch for `timeout_s`.
        """
        of_kinds = ",".join(kinds) or None
        given = {"kinds": of_kinds, "task": task, "label": label, "prefix": prefix, "tenant": self.tenant}
        params = {key: value for key, value in given.items() if value is not None}
        last: int | None = None
        attempt, deadline, closings = 0, time.monotonic() + self.link.timeout_s, self.link.closings
        while True:
            server = self.link.server
            start = {} if from_revision is None or last is not None else {"from_revision": str(from_revision)}
            headers = {} if last is None else {"Last-Event-ID": str(last)}
            taken = False
            try:
                async for revision, events in self._stream(params | start, headers):
                    taken, attempt = True, 0
                    if last is not None and revision <= last:
                        continue
                    last = revision
                    for event in events:
                        yield event
                failure: BaseException = ServerUnreachableError(f"{server} ended the watch")
            except ProblemError as error:
                if not may_repeat(error, True):
                    raise
                failure = error
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                failure = error
            if self.link.closings != closings:
                return
            self.link.next_server(server)
            attempt += 1
            if taken:  # Also after an hour without an event.
                deadline = time.monotonic() + self.link.timeout_s
            if time.monotonic() >= deadline:
                raise ServerUnreachableError(f"watch: no server took it ({failure})") from failure
            await asyncio.sleep(backoff_s(attempt))

    async def _stream(
        self, params: Mapping[str, str], headers: Mapping[str, str]
    ) -> AsyncIterator[tuple[int, Sequence[WatchEvent]]]:
        """One connection's messages as (revision, events)."""
        async for messages in self.link.stream("/watch", params, headers):
            for message in messages:
                body = decode(message.data)
                revision = int(body["revision"])
                yield revision, [_event(revision, event) for event in body["events"]]


def _event(revision: int, event: Mapping[str, Any]) -> WatchEvent:
    return WatchEvent(
        revision=revision,
        kind=str(event["kind"]),
        type=str(event["type"]),
        id=str(event["id"]),
        object=event.get("object") or {},
    )
