"""The asynchronous client for the HTTP API.

An `AsyncClient` belongs to one event loop, and many coroutines can use it at the same time. Requests that create something carry
an id or an idempotency key, so they can be retried on another node without creating a duplicate.
"""

from __future__ import annotations

import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing
from datetime import datetime, timedelta
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, cast, overload

import aiohttp

from taskquorum import responses
from taskquorum.client.base import page
from taskquorum.client.batches import BatchCalls, log_warnings
from taskquorum.client.blobs import BlobCalls
from taskquorum.client.budgets import BudgetCalls
from taskquorum.client.demand import DemandCalls
from taskquorum.client.follow import TaskEvent, follow_task
from taskquorum.client.human_input import HumanInputCalls
from taskquorum.client.large_graphs import whole_graph, whole_task
from taskquorum.client.lock_calls import LockCalls
from taskquorum.client.lost_zones import warning_headers
from taskquorum.client.merging import Merging
from taskquorum.client.mistakes import spec_to_wire, warn_if_waiting_in_a_task
from taskquorum.client.operations import OperatorCalls
from taskquorum.client.outages import Patience
from taskquorum.client.output import OutputChunk, follow_output
from taskquorum.client.reports import ReportCalls
from taskquorum.client.schedules import ScheduleCalls
from taskquorum.client.search import SearchCalls, filter_params
from taskquorum.client.sessions import SessionCalls
from taskquorum.client.state import StateCalls
from taskquorum.client.steps import StepCalls
from taskquorum.client.task import (
    Dag,
    Page,
    Submitted,
    Task,
    TaskState,
    WatchEvent,
)
from taskquorum.client.task_types import TaskTypeCalls
from taskquorum.client.transport import (
    Answer,
    Credentials,
    Link,
    min_revision_header,
)
from taskquorum.common.durations import seconds
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import decode, encode
from taskquorum.common.protocol import SETTLED_STATUSES
from taskquorum.common.urls import default_servers, segment
from taskquorum.errors import InvalidError, NotFoundError, ProblemError, ServerUnreachableError

SUBMIT_WAIT_MS = 50
"""How long the submit request of `submit(wait=True)` itself waits for the task, so that a short task needs only one request.

It is short, because the response with the warnings comes only after it, and the request occupies a connection until then.
"""


class AsyncClient(
    BatchCalls,
    StepCalls,
    SearchCalls,
    ReportCalls,
    StateCalls,
    BlobCalls,
    LockCalls,
    HumanInputCalls,
    BudgetCalls,
    ScheduleCalls,
    SessionCalls,
    DemandCalls,
    TaskTypeCalls,
    OperatorCalls,
):
    """An asynchronous connection to a cluster.

    If a node fails, the client retries the request on the other addresses that it was given. Methods that wait without a timeout
    keep waiting through an outage (docs/reference/tasks.md).

    Every method can raise ProblemError or one of its subclasses when the cluster rejects the request, and ServerUnreachableError
    when no node responds in time. A request that is still rejected with 429 or 503 after `timeout_s` raises an error of both
    kinds, for example while the cluster has no quorum. Catch ServerUnreachableError before ProblemError, so that an outage is not
    mistaken for a final rejection.
    """

    def __init__(
        self,
        servers: str | list[str] | tuple[str, ...] | None = None,
        *,
        timeout_s: float | timedelta = 30.0,
        tenant: str | None = None,
        token: str | None = None,
        ca: str | None = None,
    ) -> None:
        """Creates a client. It connects when the first request is made.

        Args:
            servers: A URL, several URLs separated by commas, or a list of URLs. The default is TASKQUORUM_SERVER, or
                `http://127.0.0.1:8080` if that is not set.
            timeout_s: How long to keep retrying a request, in addition to the time that the method itself waits.
            tenant: The tenant to make requests for.
            token: The API token. The default is TASKQUORUM_TOKEN.
            ca: The path of the CA certificate (PEM) used to verify the servers. The default is TASKQUORUM_CA, or else the
                system's CAs.
        """
        self.link = Link(
            default_servers() if servers is None else servers,
            timeout_s=seconds(timeout_s),
            credentials=Credentials(token, ca),
            names_refusals=True,
        )
        self.tenant = tenant
        self._merging = Merging(self.link)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.close()

    if not TYPE_CHECKING:  # Hide these methods from type checkers, so that they still report a plain `with` as an error.

        def __enter__(self) -> Self:
            raise TypeError("AsyncClient needs `async with`. In code that is not async, use Client instead.")

        def __exit__(self, *details: object) -> None:
            """Never runs. It must exist, because Python looks up `__exit__` before it calls `__enter__`."""

    async def close(self) -> None:
        """Closes the connections. The client reconnects if it is used again."""
        await self.link.close()

    # ---- submit ---------------------------------------------------------------------------------

    @overload
    async def submit(
        self,
        spec: Task | Dag,
        *,
        wait: Literal[False] = False,
        timeout_s: float | timedelta | None = None,
        idempotency_key: str | None = None,
    ) -> Submitted: ...
    @overload
    async def submit(
        self,
        spec: Task | Dag,
        *,
        wait: Literal[True],
        timeout_s: float | timedelta | None = None,
        idempotency_key: str | None = None,
    ) -> TaskState: ...
    async def submit(
        self,
        spec: Task | Dag,
        *,
        wait: bool = False,
        timeout_s: float | timedelta | None = None,
        idempotency_key: str | None = None,
    ) -> Submitted | TaskState:
        """Submits a task or a graph.

        When this method returns, the task has been written to disk on a majority of the nodes.

        Args:
            spec: The task or graph.
            wait: Whether to wait until the task has finished or is parked.
            timeout_s: How long to wait with `wait=True`. None means no limit.
            idempotency_key: Submitting again with the same key returns the first task instead of creating another one.

        Returns:
            A `Submitted` with the task's id. With `wait=True`, the `TaskState` of the task, or of the graph's parent task.

        Raises:
            TimeoutError: The task did not finish within `timeout_s`. It is not cancelled.
        """
        started, timeout_s = time.monotonic(), seconds(timeout_s)
        wire = self._with_tenant(spec_to_wire(spec, "submit"))
        is_new = idempotency_key is None and "id" not in wire and "idempotency_key" not in wire
        if isinstance(spec, Task) and idempotency_key is None:
            wire.setdefault("id", uuid7())
        headers = {"Idempotency-Key": idempotency_key or uuid7()} if "id" not in wire or idempotency_key else {}
        request = partial(self._post_tasks, wire, "the request", headers=headers)
        may_merge = isinstance(spec, Task) and not headers
        if not wait:
            answer = await self._submit(wire, request, may_merge)
            return Submitted.from_wire(answer.body, answer.revision)
        warn_if_waiting_in_a_task()
        # A graph is submitted without a wait, because only the ordinary response to a submit has its warnings.
        if isinstance(spec, Task) and (timeout_s is None or timeout_s * 1000 >= SUBMIT_WAIT_MS):
            limit_s = self.link.timeout_s + SUBMIT_WAIT_MS / 1000
            request = partial(request, params={"wait_ms": str(SUBMIT_WAIT_MS)}, timeout_s=limit_s)
        answer = await self._outlasting_submit(timeout_s)(partial(self._submit, wire, request, may_merge))
        if answer.body.get("status") == "deleted":
            raise NotFoundError(
                f"the idempotency key belongs to the task {answer.body['id']}, which has been deleted, so nothing was submitted. "
                "To run the task again, use a new key"
            )
        left_s = None if timeout_s is None else max(0.0, timeout_s - (time.monotonic() - started))
        if answer.status != 200:  # The task has not finished yet.
            log_warnings([(spec, answer.body.get("warnings", ()))])
        elif (state := TaskState(answer.body)).status in SETTLED_STATUSES:
            return await Patience(self.link, left_s).outlast(partial(self._with_result, answer, state))
        # A repeated submit returns the first one's revision, which is too old if the task has been retried since.
        return await self._wait(answer.body["id"], left_s, None, answer.revision if is_new else 0)

    async def _submit(self, wire: Mapping[str, Any], alone: Callable[[], Awaitable[Answer]], may_merge: bool) -> Answer:
        with self._merging:
            if may_merge and self._merging.is_on():
                body = encode(wire, "the request")
                needs_headers = bool(warning_headers([wire], [body]))
                if not needs_headers and (answer := await self._merging.submit(body)) is not None:
                    return answer
            return await alone()

    async def submit_raw(self, body: bytes, content_type: str = "application/json", key: str | None = None) -> Answer:
        """Submits a request body that is already encoded: a task, a graph, a JSON array or NDJSON.

        A single task or graph is sent with an idempotency key, so it is retried safely. The items of an array or of NDJSON need
        their own keys, so such a request is not retried: it raises ServerUnreachableError if the response is lost.

        Args:
            body: The request body.
            content_type: `application/json` or `application/x-ndjson`.
            key: The idempotency key. One is generated for a single task or graph if this is None.
        """
        single = content_type == "application/json" and not body.lstrip().startswith(b"[")
        headers = {"Content-Type": content_type}
        if content_type == "application/x-ndjson" and key is None:
            return await self._submit_lines(body, headers)
        if single or key is not None:
            headers["Idempotency-Key"] = key or uuid7()
        return await self.link.call("POST", "/tasks/distributed", body=body, headers=headers, safe=single)

    async def plan(self, spec: Task | Dag | bytes) -> responses.DryRun:
        """Validates a task or graph and estimates how it would run, without submitting it.

        Args:
            spec: A task, a graph, or an encoded JSON body.

        Returns:
            The `tasks` with their expected durations, and `critical_path`, `makespan_ms`, `cost` and `warnings`.
        """
        params = {"dry_run": "true"}
        if isinstance(spec, bytes):
            answer = await self.link.call("POST", "/tasks/distributed", params=params, body=spec, safe=True)
        else:
            answer = await self._post_tasks(self._with_tenant(spec_to_wire(spec, "plan")), "the task", params=params)
        shown: responses.DryRun = answer.body
        return shown

    # ---- one task -------------------------------------------------------------------------------

    async def get(self, task_id: str, *, include: Sequence[str] = (), local: bool = False) -> TaskState:
        """Returns the current state of a task.

        Args:
            task_id: The task's id.
            include: Extra parts to return: `children`, `events` or both.
            local: Read from the responding node's own copy, which may be out of date.

        Raises:
            NotFoundError: The task does not exist.
        """
        params = {"include": ",".join(include)} if include else {}
        if local:
            params["consistency"] = "local"
        return TaskState(await whole_task(self._get_loaded, f"/tasks/distributed/{segment(task_id)}", params))

    async def _get_loaded(self, path: str, params: Mapping[str, str]) -> Any:
        answer = await self.link.call("GET", path, params=params)
        return await self._loaded(answer, answer.body)

    async def wait(self, task_id: str, *, timeout_s: float | timedelta | None = None, until: str | None = None) -> TaskState:
        """Waits until a task has finished or is parked, and returns it with its result.

        Args:
            task_id: The task's id.
            timeout_s: How long to wait. With None, the method keeps waiting even through an outage.
            until: Return as soon as the task has reached this status, such as `running`.

        Raises:
            TimeoutError: The task did not finish within `timeout_s`. It is not cancelled.
        """
        warn_if_waiting_in_a_task()
        return await self._wait(task_id, seconds(timeout_s), until, 0)

    async def _wait(self, task_id: str, timeout_s: float | None, until: str | None, min_revision: int) -> TaskState:
        deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s
        path, patience = f"/tasks/distributed/{segment(task_id)}", Patience(self.link, timeout_s)
        long_polls = self.link.long_polls

        async def request(is_first: bool) -> Answer:
            with self._merging:
                may_merge = (
                    until is None and time.monotonic() < deadline and self._merging.is_on(even_if_traced=long_polls.is_full)
                )
                if may_merge and (merged := await self._merging.wait(task_id, deadline - time.monotonic())) is not None:
                    return merged
                wait_ms = int(min(self.link.wait_ms_max, max(0, (deadline - time.monotonic()) * 1000)))
                async with long_polls.turn(wait_ms, is_first=is_first) as held_ms:
                    params = {"wait_ms": str(held_ms)} | ({} if until is None else {"until": until})
                    headers = min_revision_header(min_revision if is_first else 0)
                    return await self.link.call("GET", path, params=params, headers=headers, wait_ms=held_ms)

        is_first = True
        while True:
            answer = await patience.outlast(partial(request, is_first))
            is_first = False
            state = TaskState(answer.body)
            # If the server responded before the wait was over, the task did reach the status `until`, even if it has a different
            # status by now.
            if state.status in SETTLED_STATUSES or state.status == until or (until is not None and answer.is_early):
                return await patience.outlast(partial(self._with_result, answer, state))
            if time.monotonic() >= deadline:
                raise TimeoutError(
                    f"task {task_id} is still {state.status} at the end of the timeout. It was not cancelled. "
                    f"Wait again, or run `taskquorum explain {task_id}` to see why it has not finished"
                )

    async def _with_result(self, answer: Answer, state: TaskState) -> TaskState:
        """Returns the task with its result, which needs a separate request if it was too large for the response."""
        if not state.succeeded or "result" in state.raw:
            return await self._with_loaded_result(answer, state.raw)
        return TaskState({**state.raw, "result": await self.result(state.id)})

    async def result(self, task_id: str) -> Any:
        """Returns a task's result, without waiting for it.

        Raises:
            NotFoundError: The task does not exist.
            ConflictError: The task has no result yet, or has finished without one.
        """
        answer = await self.link.call("GET", f"/tasks/{segment(task_id)}/result")
        return await self._loaded(answer, answer.body)

    async def events(self, task_id: str) -> list[responses.TimelineEvent | Any]:
        """Returns the events in a task's history, oldest first."""
        body = (await self.link.call("GET", f"/tasks/{segment(task_id)}/events")).body
        return list(body["items"] if "items" in body else body["events"]) if isinstance(body, dict) else list(body)

    async def logs(self, task_id: str, *, attempt: int | None = None) -> list[Mapping[str, Any]]:
        """Returns up to 64 KiB of the log lines of one attempt, each with `t` (the time), `level` and `text`.

        Args:
            task_id: The task's id.
            attempt: The number of the attempt. The default is the latest.
        """
        params = {} if attempt is None else {"attempt": str(attempt)}
        body = (await self.link.call("GET", f"/tasks/{segment(task_id)}/logs", params=params)).body
        if isinstance(body, bytes):
            return [decode(line) for line in body.splitlines() if line.strip()]
        if isinstance(body, dict):
            return list(body.get("items", []))
        return list(body or [])

    async def output(self, task_id: str) -> AsyncIterator[OutputChunk]:
        """Streams the text that a task emits with `ctx.emit`, until the task has finished or is parked.

        The stream starts with the oldest output that is still stored. Each byte is delivered once and in order, even if a node
        fails, and the stream keeps waiting through an outage. Output that is no longer available is reported as a chunk with
        `is_gap` set.

        Raises:
            NotFoundError: The task does not exist.
            ServerUnreachableError: This client has never reached a node, and its `timeout_s` has passed.
        """
        async with aclosing(follow_output(self.link, task_id)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def follow(self, task_id: str, *, after: str | None = None, descendants: bool = False) -> AsyncIterator[TaskEvent]:
        """Streams the events of one task for a user interface, until the task has finished or is parked.

        The events are the task's text by step, markers for text to discard, custom events, questions, the reasons for waits, and
        finally `end` with the result and the cost (see docs/guides/streaming.md). The stream continues on another node if one
        fails, and keeps waiting through an outage.

        Args:
            task_id: The task's id.
            after: The `id` of an event, such as a browser's `Last-Event-ID`. The stream continues after that event. With
                `"now"`, it skips the earlier output, and starts with the open questions and the current wait.
            descendants: Whether to include the questions of the task's descendants. Each question then has a `task_id`.

        Raises:
            NotFoundError: The task does not exist.
            InvalidError: `after` is not the id of an event.
            ServerUnreachableError: This client has never reached a node, and its `timeout_s` has passed.
        """
        async with aclosing(follow_task(self.link, task_id, after, partial(self.result, task_id), descendants)) as events:
            async for event in events:
                yield event

    async def graph(self, task_id: str) -> responses.Graph:
        """Returns the `nodes` and `edges` of the graph that a task belongs to."""
        return cast("responses.Graph", await whole_graph(self._get_loaded, f"/tasks/{segment(task_id)}/graph"))

    async def explain(self, task_id: str, *, agents: int | None = None) -> responses.Explanation:
        """Explains why a task has its current status, and what would make it run.

        Args:
            task_id: The task's id.
            agents: The maximum number of agents to list, each with its score or the reason why it cannot take the task. The
                default is 20.
        """
        params = {} if agents is None else {"agents": str(agents)}
        body: responses.Explanation = (await self.link.call("GET", f"/tasks/{segment(task_id)}/explain", params=params)).body
        return body

    async def cancel(self, task_id: str, *, kill: bool = False, grace_ms: int | None = None) -> responses.TaskState:
        """Cancels a task and its children.

        Args:
            task_id: The task's id.
            kill: Revoke the running attempt immediately, instead of asking the agent to stop first.
            grace_ms: How long the agent has to stop before the attempt is revoked.
        """
        body: dict[str, Any] = {"mode": "kill" if kill else "cooperative"}
        if grace_ms is not None:
            body["grace_ms"] = grace_ms
        return cast("responses.TaskState", await self._post(f"/tasks/{segment(task_id)}/cancel", body, safe=True))

    async def delete_task(self, task_id: str) -> None:
        """Deletes a finished task and its descendants, with their data, results, steps and output.

        A child with `reuse` stays with its job. Its result is evicted, so that the next equal task runs.

        Args:
            task_id: The task's id.

        Raises:
            NotFoundError: The task does not exist.
            ConflictError: One of the tasks has not finished, or an unfinished task needs its result.
        """
        await self.link.call("DELETE", f"/tasks/distributed/{segment(task_id)}")

    async def reschedule(
        self,
        task_id: str,
        *,
        exclude_agents: Sequence[str] = (),
        priority: int | None = None,
        not_before: str | None = None,
    ) -> responses.TaskState:
        """Puts an unfinished task back into the queue, and revokes its attempt if it is running.

        A task that is blocked, parked or waiting can only get a new priority, and keeps its status. It passes the priority on to
        the unfinished children that had its old one.

        Args:
            task_id: The task's id.
            exclude_agents: Agents that must not be assigned the task again.
            priority: A new priority.
            not_before: The earliest start time, in RFC 3339 format.

        Raises:
            ConflictError: The task has finished, or its status allows only a new priority.
        """
        body: dict[str, Any] = {}
        if exclude_agents:
            body["exclude_agents"] = list(exclude_agents)
        if priority is not None:
            body["priority"] = priority
        if not_before is not None:
            body["not_before"] = not_before
        return cast("responses.TaskState", await self._post(f"/tasks/{segment(task_id)}/reschedule", body))

    # ---- lists ----------------------------------------------------------------------------------

    async def list(
        self,
        *,
        status: str | None = None,
        task_type: str | None = None,
        parent: str | None = None,
        label: str | None = None,
        created_after: str | datetime | None = None,
        created_before: str | datetime | None = None,
        id: str | None = None,
        name: str | None = None,
        text: str | None = None,
        error_code: str | None = None,
        error_message: str | None = None,
        top_level: bool = False,
        has_children: bool = False,
        has_warnings: bool = False,
        warning: str | None = None,
        budget: str | None = None,
        session: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
        count: bool = False,
    ) -> Page[responses.Task]:
        """Returns one page of tasks, newest first.

        A request searches for a limited time, so a page can be short or empty and still have a `next_cursor`. `search` follows
        the cursors for you.

        Args:
            status: Only tasks with this status, or with one of several separated by commas.
            task_type: Only tasks of this type.
            parent: Only children of this task.
            label: Only tasks with this label, written as `key=value`.
            created_after: Only tasks created after this RFC 3339 time.
            created_before: Only tasks created before this RFC 3339 time.
            id: Only tasks whose id begins or ends with this.
            name: Only tasks whose name contains this, in any case.
            text: Only tasks whose id begins or ends with this, or whose name or type contains it.
            error_code: Only tasks whose error has this code.
            error_message: Only tasks with this error message, or in the group from `failures` that has this pattern.
            top_level: Only tasks that have no parent.
            has_children: Only tasks that have children.
            has_warnings: Only tasks that have warnings.
            warning: Only tasks that have a warning with this code.
            budget: Only tasks that are charged to this budget or to one below it.
            session: Only the turns of this session.
            limit: The page size, at most 1,000.
            cursor: The `next_cursor` of the previous page.
            count: Whether to return the number of matching tasks in `Page.count`.
        """
        filters = {
            "status": status,
            "task_type": task_type,
            "parent": parent,
            "label": label,
            "created_after": created_after,
            "created_before": created_before,
            "id": id,
            "name": name,
            "text": text,
            "error_code": error_code,
            "error_message": error_message,
            "top_level": top_level,
            "has_children": has_children,
            "has_warnings": has_warnings,
            "warning": warning,
            "budget": budget,
            "session": session,
        }
        given = {"cursor": cursor, "tenant": self.tenant, "count": "true" if count else None, "limit": str(limit)}
        params = filter_params(filters) | {key: value for key, value in given.items() if value is not None}
        answer = await self.link.call("GET", "/tasks/distributed", params=params)
        return page(answer)

    async def agents(self, *, cursor: str | None = None) -> Page[responses.Agent]:
        """Returns one page of agents, each with its capabilities, load and status."""
        params = {"limit": "1000"} if cursor is None else {"limit": "1000", "cursor": cursor}
        return page(await self.link.call("GET", "/agents", params=params))

    async def agent(self, agent_id: str) -> responses.AgentLearned:
        """Returns one agent with its capabilities, load and status. Raises NotFoundError if it does not exist."""
        body: responses.AgentLearned = (await self.link.call("GET", f"/agents/{segment(agent_id)}")).body
        return body

    async def drain_agent(self, agent_id: str, *, drain: bool = True, lasting: bool = True) -> responses.AgentState:
        """Stops assigning tasks to an agent, which still finishes the tasks that it has.

        Args:
            agent_id: The agent's id.
            drain: False ends the drain.
            lasting: Whether the drain also holds for later processes with this id.
        """
        path = f"/agents/{segment(agent_id)}/drain"
        body = {"lasting": True} if drain and lasting else None
        try:
            answer = await self.link.call("POST" if drain else "DELETE", path, json=body, safe=True)
        except InvalidError as error:
            if error.field != "/lasting":
                raise
            return await self.drain_agent(agent_id, lasting=False)  # Agents are drained for an upgrade, while nodes run 0.8.0.
        return cast("responses.AgentState", dict(answer.body or {}))

    async def remove_agent(self, agent_id: str) -> None:
        """Deregisters an agent. Its tasks return to the queue immediately."""
        await self.link.call("DELETE", f"/agents/{segment(agent_id)}", safe=True)

    async def versions(self) -> responses.Versions:
        """Returns the number of unfinished tasks that depend on each `version` of the agents, as a list in `items`."""
        return cast("responses.Versions", dict((await self.link.call("GET", "/versions", params=self._of_tenant())).body))

    async def reset_agent(self, agent_id: str) -> responses.AgentReset:
        """Clears an agent's statistics and penalties. An agent that was cordoned for losing leases receives tasks again."""
        return cast(
            "responses.AgentReset", dict((await self.link.call("POST", f"/agents/{segment(agent_id)}/reset", safe=True)).body)
        )

    # ---- watch ----------------------------------------------------------------------------------

    async def watch(
        self,
        *,
        kinds: Sequence[str] = (),
        task: str | None = None,
        label: str | None = None,
        prefix: str | None = None,
        from_revision: int | None = None,
        status: str | Sequence[str] = (),
        or_warning: str | None = None,
    ) -> AsyncIterator[WatchEvent]:
        """Streams events until the client is closed.

        Each event is delivered once and in order, even if a node fails, and the stream keeps waiting through an outage.

        `Client.watch` starts at the call if a node responds within three seconds, and otherwise when the iteration connects.
        `AsyncClient.watch` starts at its first iteration. Both raise their errors only while you iterate.

        Args:
            kinds: Only these kinds of events, such as `task`, `agent`, `node` or `kv`.
            task: Only events of this task.
            label: Only events of tasks with this label, written as `key=value`.
            prefix: Only changes of keys that start with this prefix.
            from_revision: The first revision to deliver. By default, only new events are delivered.
            status: Only events after which a task has this status, or one of these. They arrive up to 0.1 seconds later.
            or_warning: With `status`, also the completion of each task that has a warning with this code.

        Raises:
            GoneError: The events at the requested revision have been compacted.
            ServerUnreachableError: This client has never reached a node, and its `timeout_s` has passed.
        """
        of_kinds = ",".join(kinds) or None
        given = {"kinds": of_kinds, "task": task, "label": label, "prefix": prefix, "tenant": self.tenant}
        given["status"] = (status if isinstance(status, str) else ",".join(status)) or None
        given["or_warning"] = or_warning
        params = {key: value for key, value in given.items() if value is not None}
        last: int | None = None
        self.link.session()  # Raises at once for an invalid CA file, which must not be retried as an outage.
        patience = Patience(self.link, needs_contact=True)
        while not patience.is_closed:
            server = self.link.server
            start = {} if from_revision is None or last is not None else {"from_revision": str(from_revision)}
            headers = {} if last is None else {"Last-Event-ID": str(last)}
            try:
                async for revision, events in self._stream(params | start, headers):
                    patience.note_success()
                    if last is not None and revision <= last:
                        continue
                    last = revision
                    for event in events:
                        yield event
                failure: Exception = ServerUnreachableError(f"{server} closed the event stream. Start the watch again")
            except (ProblemError, aiohttp.ClientError, OSError) as error:
                failure = error
            if not patience.is_closed:
                self.link.next_server(server)
                await patience.pause_after(failure)

    async def _stream(
        self, params: Mapping[str, str], headers: Mapping[str, str]
    ) -> AsyncIterator[tuple[int, Sequence[WatchEvent]]]:
        """Yields the revision and the events of each message on one connection."""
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
