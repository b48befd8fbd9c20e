"""The operations on tasks that the HTTP API and MCP share.

Each operation checks the caller's scopes, tenant and task types itself, and returns a value or raises ProblemError. All of them
work on every node. Reads are linearizable unless `local` is set. `http/caller.py` explains how operations run.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.common.explanation import explanation
from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import API_BASE, DEFAULT_TENANT, END_STATUSES, SETTLED_STATUSES
from taskquorum_server.auth import tenancy
from taskquorum_server.auth.permissions import LOOKS, READS, SUBMITS, own_tenant
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.demand.pool_reports import PoolReports
from taskquorum_server.features.human_input.questions import has_open_question
from taskquorum_server.features.tasks import causes, client_warnings, normalize, preview, ready_descendants, search
from taskquorum_server.features.tasks import planning as planners
from taskquorum_server.features.tasks.idempotency import checked_key
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.schema import CancelBody
from taskquorum_server.features.tasks.specs import stored_requirements
from taskquorum_server.features.tasks.submitting import body_field, propose_submits, submitted
from taskquorum_server.features.tasks.transitions import task_state
from taskquorum_server.features.tasks.wait import reached, unknown_task, wait_for_task
from taskquorum_server.http import leader_proxy, lists, problems, reads
from taskquorum_server.http.call import checked_task_id
from taskquorum_server.http.caller import Caller, until
from taskquorum_server.http.lists import Page
from taskquorum_server.http.tracing import Tracing
from taskquorum_server.node import commands as cmd
from taskquorum_server.node import restore
from taskquorum_server.scheduling.policy_queries import PolicyQueries

CANCELS: Final = own_tenant("submit", "operate")
EXPLAINED_AGENTS: Final = 20
"""Default number of agents that `explain` lists."""
GRACE_MS: Final = CancelBody().grace_ms
QUESTION_CHECK_MS: Final = 1_000
"""How often a wait looks for a question. A task that keeps running can ask one without a change of its status."""


class Stored(NamedTuple):
    """An object as JSON, with blob references in their stored form, and the revision at which it was read."""

    text: bytes
    revision: int


async def readable_task(caller: Caller, task_id: str, local: bool) -> bytes:
    """Waits until a task can be read, checks that the caller may see it, and returns its id as bytes."""
    caller.require(LOOKS)
    task_id = checked_task_id(task_id)
    if not local:
        await caller.catch_up()
    caller.check_task(task_id)
    return uuid_bytes(task_id)


class TaskOperations:
    """Submits, reads, waits for, lists, cancels and explains tasks."""

    def __init__(self, planning: NodeContext, room: Room, tracing: Tracing, policy: PolicyQueries, pools: PoolReports) -> None:
        self._planning = planning
        self._room = room
        self._tracing = tracing
        self._policy = policy
        self._pools = pools

    async def submit(
        self,
        caller: Caller,
        body: bytes,
        *,
        key: str = "",
        strict: bool | None = None,
        if_repeated: dict[str, str] | None = None,
        attached: Sequence[client_warnings.ClientWarning] = (),
    ) -> dict[str, Any]:
        """Submits the task or graph in `body`, and returns its id, status and revision once a majority has stored it.

        A retry with the same idempotency `key` returns the original ids and the fields of `if_repeated`. With `strict`, warnings
        are errors.
        """
        if strict or normalize.may_decompose(body):
            await caller.catch_up()
        item = await self._normalized(caller, body, key)
        client_warnings.attach(attached, item, 0)
        if strict:
            planners.keep_strict(item)
        warnings = preview.find_warnings(self._planning.estimates, item, strict)
        [outcome] = await until(lambda then: propose_submits(caller, self._tracing, caller.propose_all, (item,), then))
        if outcome.refusal:
            raise problems.from_outcome(outcome, body_field(item, outcome.field))
        answer = submitted(caller.state, item, outcome, warnings)
        answer["revision"] = outcome.revision
        return answer | if_repeated if if_repeated and outcome.replayed else answer

    async def dry_run(self, caller: Caller, body: bytes, *, key: str = "", strict: bool | None = None) -> dict[str, Any]:
        """Returns the forecast for the task or graph in `body`, and submits nothing."""
        await caller.catch_up()
        item = await self._normalized(caller, body, key)
        return preview.dry_run(caller.state, self._planning, item, strict)

    async def _normalized(self, caller: Caller, body: bytes, key: str) -> normalize.Submit:
        caller.require(SUBMITS)
        if key:
            checked_key(key, "key")
        await self._room.check_unless_repeated(caller, body, key, lambda: (body,))
        return normalize.submit(body, key, self._planning, caller.tenant)

    async def get(
        self,
        caller: Caller,
        task_id: str,
        *,
        children: bool = False,
        events: bool = False,
        cursor: str | None = None,
        wait_ms: int = 0,
        until: str | None = None,
        local: bool = False,
    ) -> Stored:
        """Returns a task, optionally with its events and the page of its children that starts at `cursor`.

        With `wait_ms`, it first waits like `wait`.
        """
        raw = await readable_task(caller, task_id, local)
        state = caller.state
        if wait_ms:
            await wait_for_task(caller, raw, wait_ms, lambda status: reached(status, until))

        def read() -> Stored:
            with lists.checked_cursor(cursor):
                revision, task = state.task(raw, children, events, cursor)
            if task is None:
                raise unknown_task()
            return Stored(causes.with_cause(state, task), revision)

        return await reads.result(caller, read)

    async def wait(
        self,
        caller: Caller,
        task_id: str,
        wait_ms: int,
        *,
        until: str | None = None,
        or_question: bool = False,
        local: bool = False,
    ) -> bool:
        """Returns True when a task has finished, is parked or has the status `until`, and False if `wait_ms` passes first.

        With `or_question`, it also returns True when the task has an open question for a person.
        """
        raw = await readable_task(caller, task_id, local)

        def is_over(status: int) -> bool:
            return reached(status, until) or (or_question and has_open_question(caller.state, raw))

        while or_question and wait_ms > QUESTION_CHECK_MS:
            if await wait_for_task(caller, raw, QUESTION_CHECK_MS, is_over):
                return True
            wait_ms -= QUESTION_CHECK_MS
        if await wait_for_task(caller, raw, wait_ms, is_over):
            return True
        return or_question and has_open_question(caller.state, raw)

    async def cancel(self, caller: Caller, task_id: str, *, kill: bool = False, grace_ms: int = GRACE_MS) -> dict[str, Any]:
        """Cancels a task and its children, and returns the task's new status."""
        caller.require(CANCELS)
        task_id = checked_task_id(task_id)
        return task_state(task_id, await caller.apply(cmd.Cancel(task_id, kill=kill, grace_ms=grace_ms)))

    async def explain(
        self, caller: Caller, task_id: str, *, agents: int = EXPLAINED_AGENTS, local: bool = False
    ) -> dict[str, Any]:
        """Explains why a task has its current status.

        Scheduling details come from the leader's placement policy. With `local`, other nodes leave them out.
        """
        raw = await readable_task(caller, task_id, local)
        state = caller.state

        def read() -> tuple[int, dict[str, Any]]:
            revision, text = state.task_placement(raw)
            if text is None:
                raise unknown_task()
            known = msgspec.json.decode(text)
            if known["status"] == "failed":
                known["failure"] = causes.describe_failure(state, raw)
            if known["status"] not in END_STATUSES and restore.read(state.document).is_held:
                known["hold"] = restore.ON_HOLD
            if known["instead_of"] is not None:
                _, settings, _ = state.document("settings", "", "")
                known["weights"] = msgspec.json.decode(settings or b"{}").get("weights")
            return revision, known

        revision, known = await reads.result(caller, read)
        if known["status"] in SETTLED_STATUSES or (local and not caller.node.is_leader):
            found = None
        elif self._policy.is_ready:
            tenant = caller.tenancy.tenant_of_task(known["id"]) or ""
            found = await self._placement(caller, tenant, known, agents)
            known["pools"] = self._pools.troubles(tenant, known)
            if known["status"] == "waiting":
                ready = await reads.result(caller, lambda: ready_descendants.find(state, tenant, known["id"]))
                known["incomplete_gang"] = await self._incomplete_gang(caller, tenant, ready)
                known["without_agent"] = await reads.result(caller, lambda: ready_descendants.without_agent(state, tenant, ready))
        else:
            return await leader_proxy.get_from_leader(caller, f"{API_BASE}/tasks/{known['id']}/explain?agents={agents}")
        return explanation(known, found, revision, datetime.now(UTC))

    async def _incomplete_gang(
        self, caller: Caller, tenant: str, ready: Sequence[ready_descendants.Descendant]
    ) -> dict[str, Any] | None:
        """Returns the `gang` constraint of a ready descendant whose gang lacks members, with the gang's id as `name`."""
        members = await reads.result(caller, lambda: ready_descendants.gang_members(caller.state, ready))
        for gang_id, member in members.items():
            # Only the policy can count the ready members, because they may belong to other graphs.
            found = await self._placement(caller, tenant, member, 0) or {}
            for reason in found.get("held_back", ()):
                if reason["constraint"] == "gang" and reason["has"] < reason["needs"]:
                    return {**reason, "name": gang_id}
        return None

    async def _placement(self, caller: Caller, tenant: str, known: dict[str, Any], agents: int) -> dict[str, Any] | None:
        """Returns the policy's view of a task, without the details that belong to other tenants."""
        # Imported here because only a process that runs the placement policy has loaded the scheduling packages.
        from taskquorum_server.scheduling.explain import explain
        from taskquorum_server.scheduling.query_queue import for_json

        raw = uuid_bytes(known["id"])
        needs = stored_requirements(known["requirements"])
        query = for_json(explain(raw, known["task_type"], needs, agents, tenant, hide_others=caller.tenant is not None))
        found: dict[str, Any] | None = await until(lambda then: self._policy.submit(query, then, caller.fail))
        if found is not None and caller.tenant is not None:
            found["candidates"] = tenancy.visible_candidates(caller, found.get("candidates"))
            found.pop("predicted", None)  # Hide the predicted duration, because it is learned from other tenants' tasks too.
            for candidate in found["candidates"]:
                candidate.pop("p50_ms", None)
        return found

    async def list(
        self,
        caller: Caller,
        *,
        tenant: str | None = None,
        limit: int = lists.LIMIT,
        cursor: str | None = None,
        count: bool = False,
        local: bool = False,
        **filters: Any,
    ) -> Page:
        """Lists the tasks of a tenant that match `filters` (see `search.FILTERS`), newest first.

        `tenant` defaults to the caller's tenant, or else to the default tenant.
        """
        caller.require(READS)
        given = search.native_filters(tenancy.requested_tenant(caller, tenant) or DEFAULT_TENANT, filters)
        if not local:
            await caller.catch_up()
        read = lists.page_reader(caller.state.tasks, given | {"scan_ms": search.SCAN_MS}, limit, cursor, count)
        # The index by status can hold many deleted keys, which the limit on a read's rows does not count.
        return await reads.result(caller, read, is_long=not given.keys().isdisjoint(("status", "error_code", "error_message")))
