"""Tasks: submit, read, wait, list, cancel, retry, reschedule."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec
from msgspec import UNSET

from taskquorum.common.explanation import explanation
from taskquorum.common.ids import uuid_bytes, uuid_text
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX, SETTLED_STATUSES, STATUSES
from taskquorum.errors import ConflictError, InvalidError, NotFoundError, ProblemError, StorageFullError
from taskquorum_server.auth import tenancy
from taskquorum_server.features.tasks import causes, normalize, preview
from taskquorum_server.features.tasks.normalize import Submit
from taskquorum_server.features.tasks.schema import CancelBody, ExpandBody, RescheduleBody, RetryBody
from taskquorum_server.features.tasks.specs import stored_requirements
from taskquorum_server.features.tasks.waits import unknown_task, wait_for_task
from taskquorum_server.http import leader_proxy, lists, problems
from taskquorum_server.http.bodies import strip_bom
from taskquorum_server.http.call import NDJSON, Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import OnOutcomes, Outcome, Propose
from taskquorum_server.node.units import wall_us

if TYPE_CHECKING:
    from taskquorum_server.services import Services

IDEMPOTENCY_KEY_MAX: Final = 255
EXPLAINED_AGENTS: Final = 20
"""Agents that `explain` shows by default."""
_WHITE: Final = b" \t\r\n"

_cancel: Final = msgspec.json.Decoder(CancelBody)
_reschedule: Final = msgspec.json.Decoder(RescheduleBody)
_retry: Final = msgspec.json.Decoder(RetryBody)
_expand: Final = msgspec.json.Decoder(ExpandBody)


# ---- submit --------------------------------------------------------------------------------------


def submit(call: Call) -> None:
    """One task, a DAG, an array or NDJSON of both."""
    body = call.request.body
    content_type = call.request.headers.get("content-type", "")
    key = idempotency_key(call)
    check_disk(call)
    lines = content_type.lower().startswith("application/x-ndjson")
    strict: bool | None = call.query.get("strict")
    if lines or strip_bom(body).lstrip(_WHITE)[:1] == b"[":
        for name in ("dry_run", "strict"):
            if call.query.get(name):
                raise InvalidError("for one task or DAG, not for an array", field=name)
        _submit_batch(call, normalize.ndjson_items(body) if lines else normalize.array_items(body), key)
        return
    item = normalize.submit(body, key, call.services.planning, call.tenant)
    if call.query.get("dry_run"):
        call.read(lambda: call.object(preview.dry_run(call.services, item, strict)))
        return
    warnings = preview.find_warnings(call.services, item, strict)
    wait_ms = call.query.get("wait_ms", 0)

    def applied(outcomes: Sequence[Outcome]) -> None:
        outcome = outcomes[0]
        if outcome.refusal:
            raise problems.from_outcome(outcome, body_field(item, outcome.field))
        answer = submitted(item, outcome, warnings)
        answer["revision"] = outcome.revision
        if wait_ms:
            _wait_for_end(call, answer, wait_ms)
        else:
            call.object(answer, outcome.revision, 202)

    _propose(call, call.propose_all, (item.command,), applied)


def _propose(call: Call, propose: Propose, commands: Sequence[cmd.Grows], then: OnOutcomes) -> None:
    """Hands submits to `propose`, in a trace where there is one."""
    if call.services.tracing is None:
        propose(commands, then, call.fail)
    else:
        call.services.tracing.submit(call, propose, commands, then)


def idempotency_key(call: Call) -> str:
    """The header's, "" without one."""
    key: str = call.request.headers.get("idempotency-key", "")
    if len(key) > IDEMPOTENCY_KEY_MAX or not key.isprintable():
        raise InvalidError(f"1 to {IDEMPOTENCY_KEY_MAX} printable characters", field="Idempotency-Key")
    return key


def check_disk(call: Call) -> None:
    """Raises StorageFullError when the node refuses submits because of its disk."""
    if call.services.disk_full():
        raise StorageFullError("less than 5 % of this node's disk is free: submit to another node, or later", retry_after_s=30)


def expand(call: Call) -> None:
    """A running attempt adds children to its task; answered like a DAG."""
    task_id, key = call.task_id(), idempotency_key(call)
    check_disk(call)
    estimator = normalize.CostEstimator(*call.services.state.task_budget(uuid_bytes(task_id)), call.services.planning)
    item = normalize.expand(call.decode(_expand), call.request.body, task_id, key, estimator)
    warnings = preview.find_warnings(call.services, item, call.query.get("strict"))

    def applied(outcome: Outcome) -> None:
        ids = [uuid_text(raw) for raw in outcome.ids]
        tasks = [{"name": name, "id": child} for (name, _), child in zip(item.children or (), ids, strict=True)]
        shown = {"id": task_id, "status": STATUSES[outcome.status], "tasks": tasks, "revision": outcome.revision}
        if warnings:
            shown["warnings"] = warnings
        call.object(shown, outcome.revision)

    call.propose(item.command, applied)


def _wait_for_end(call: Call, answer: dict[str, Any], wait_ms: int) -> None:
    def waited(ended: bool) -> None:
        if not ended:
            call.object(answer, answer["revision"], 202)
            return
        revision, task = call.services.state.task(uuid_bytes(answer["id"]), False, False)
        if task is None:
            raise unknown_task()
        call.json(causes.with_cause(call.services.state, task), revision)

    wait_for_task(call, answer["id"], wait_ms, None, waited)


def submitted(item: Submit, outcome: Outcome, warnings: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """A replay answers with the ids of the first submit."""
    ids = [uuid_text(raw) for raw in outcome.ids] if outcome.replayed else ()
    shown: dict[str, Any] = {"id": ids[0] if ids else item.task_id, "status": STATUSES[outcome.status]}
    if item.children is not None:
        children = item.children
        if ids and len(ids) == len(outcome.names):
            children = list(zip(outcome.names[1:], ids[1:], strict=True))
        shown["tasks"] = [{"name": name, "id": child} for name, child in children]
    if warnings:
        shown["warnings"] = warnings
    return shown


def body_field(item: Submit, field: str) -> str | None:
    """The machine's pointer into the command as one into the body (a DAG's parent is the command's task 0)."""
    parts = field.split("/")
    if len(parts) < 3 or parts[1] != "tasks" or not parts[2].isdigit():
        return field and item.base + field
    rest = "".join("/" + part for part in parts[3:])
    position = int(parts[2])
    if item.children is None or position == 0:
        return item.base + rest
    return f"{item.base}/tasks/{position - 1}{rest}"


def _positions_to_preview(services: Services, items: Sequence[Submit | ProblemError]) -> list[int]:
    """Positions of what there may be a warning about: graphs, and tasks that no agent which is up could do."""
    kinds = {(item.tenant, id(item.task)): item.task for item in items if isinstance(item, Submit)}
    to_preview = {kind for kind, task in kinds.items() if task is None}
    for tenant in {tenant for tenant, _ in kinds}:
        own = [(kind, task) for kind, task in kinds.items() if kind[0] == tenant and task is not None]
        to_preview |= {own[at][0] for at in services.estimates.without_agent(tenant, [task for _, task in own])}
    if not to_preview:
        return []
    return [at for at, item in enumerate(items) if isinstance(item, Submit) and (item.tenant, id(item.task)) in to_preview]


def _submit_batch(call: Call, bodies: Sequence[bytes], key: str) -> None:
    if key:
        raise InvalidError("the items of an array carry their own idempotency_key", field="Idempotency-Key")
    if call.query.get("wait_ms"):
        raise InvalidError("an array cannot be waited for", field="wait_ms")
    items = normalize.batch(bodies, call.services.planning, call.tenant)
    warnings: dict[int, list[dict[str, Any]]] = {}
    for position in _positions_to_preview(call.services, items):
        try:
            warnings[position] = preview.find_warnings(call.services, cast(Submit, items[position]), None)
        except ProblemError as problem:
            items[position] = problem

    def on_authorized(found: Sequence[ProblemError | None]) -> None:
        """Each item is authorized alone: a refused one does not affect the others."""
        refusals_left = iter(found)
        for position, item in enumerate(items):
            if isinstance(item, Submit):
                items[position] = next(refusals_left) or item
        if commands := [item.command for item in items if isinstance(item, Submit)]:
            _propose(call, call.services.node.propose, commands, applied)
        else:
            applied(())

    def applied(outcomes: Sequence[Outcome]) -> None:
        answers: list[dict[str, Any]] = []
        outcomes_left = iter(outcomes)
        revision = 0
        for position, item in enumerate(items):
            problem: ProblemError
            if isinstance(item, Submit):
                outcome = next(outcomes_left)
                revision = max(revision, outcome.revision)
                if not outcome.refusal:
                    answers.append(submitted(item, outcome, warnings.get(position, ())))
                    continue
                problem = problems.from_outcome(outcome, body_field(item, outcome.field))
            else:
                problem = item
            answers.append({"error": problems.document(problem)})
        if not revision:
            revision = call.services.state.task_status(bytes(16))[0]
        call.object({"items": answers, "revision": revision}, revision, 202)

    tenancy.authorize_commands(call, [item.command for item in items if isinstance(item, Submit)], on_authorized)


# ---- read ----------------------------------------------------------------------------------------


def get(call: Call) -> None:
    """The task, at once or when it reaches a status."""
    task_id = call.task_id()
    include = call.query.get("include", frozenset())

    def show(_: bool) -> None:
        revision, task = call.services.state.task(uuid_bytes(task_id), "children" in include, "events" in include)
        if task is None:
            raise unknown_task()
        call.json(causes.with_cause(call.services.state, task), revision)

    wait_ms = call.query.get("wait_ms", 0)
    if wait_ms:
        call.read(lambda: wait_for_task(call, task_id, wait_ms, call.query.get("until"), show))
    else:
        call.read(lambda: show(True))


def listing(call: Call) -> None:
    """Tasks, newest first."""
    params = call.query
    filters: dict[str, Any] = {"tenant": params.get("tenant", normalize.DEFAULT_TENANT)}
    filters |= {name: params[name] for name in ("status", "task_type", "parent", "label") if name in params}
    if "created_after" in params:
        filters["created_after_us"] = params["created_after"]
    lists.answer(call, call.services.state.tasks, filters)


def events(call: Call) -> None:
    """The task's timeline, oldest first."""
    raw = uuid_bytes(call.task_id())

    def show() -> None:
        revision, timeline = call.services.state.task_events(raw)
        if timeline is None:
            raise unknown_task()
        lists.answer_items(call, revision, timeline, None, None)

    call.read(show)


def result(call: Call) -> None:
    """The result itself, as the agent gave it."""
    raw = uuid_bytes(call.task_id())

    def show() -> None:
        revision, status, text = call.services.state.task_result(raw)
        if status < 0:
            raise unknown_task()
        if text is None:
            raise ConflictError("the task has no result", code="no_result", task_status=STATUSES[status])
        call.json(text, revision)

    call.read(show)


def logs(call: Call) -> None:
    """Log lines of one attempt, as NDJSON."""
    raw = uuid_bytes(call.task_id())

    def show() -> None:
        native = call.services.state
        revision, lines = native.task_logs(raw, call.query.get("attempt", 0))
        if lines is None:
            if native.task_status(raw)[1] < 0:
                raise unknown_task()
            if call.query.get("attempt"):
                raise NotFoundError("no such attempt, or it has no log lines", field="attempt")
            lines = b""
        call.answer(200, lines, NDJSON, revision)

    call.read(show)


def graph(call: Call) -> None:
    """The DAG around the task: its nodes with their status, and edges."""
    raw = uuid_bytes(call.task_id())

    def show() -> None:
        revision, text = call.services.state.task_graph(raw)
        if text is None:
            raise unknown_task()
        call.json(text, revision)

    call.read(show)


def explain(call: Call) -> None:
    """Why the task has its status. What the policy knows of it is queried from the leader."""
    raw, services = uuid_bytes(call.task_id()), call.services

    def show() -> None:
        revision, text = services.state.task_placement(raw)
        if text is None:
            raise unknown_task()
        known = msgspec.json.decode(text)
        if known["status"] == "failed":
            known["failure"] = causes.describe_failure(services.state, raw)

        def answer(found: dict[str, Any] | None) -> None:
            if found is not None and call.tenant is not None:
                found["candidates"] = tenancy.visible_candidates(call, found.get("candidates"))
                found.pop("predicted", None)  # Learned from all tenants' tasks of the type.
            call.object(explanation(known, found, revision, datetime.now(UTC)), revision)

        if known["status"] in SETTLED_STATUSES or (not services.node.is_leader and call.query.get("consistency") == "local"):
            answer(None)
        elif services.node.is_leader and services.policy_queries is not None:
            # Only a process with a policy has its packages loaded.
            from taskquorum_server.scheduling import explain as policy
            from taskquorum_server.scheduling.query_queue import for_json

            needs = stored_requirements(known["requirements"])
            shown, tenant = call.query.get("agents", EXPLAINED_AGENTS), services.tenancy.tenant_of_task(known["id"]) or ""
            question = policy.explain(raw, known["task_type"], needs, shown, tenant)
            services.query_policy(for_json(question), answer, call.fail)
        else:
            leader_proxy.forward_to_leader(call)

    call.read(show)


# ---- change --------------------------------------------------------------------------------------


def change(call: Call, task_id: str, command: cmd.Command) -> None:
    """Proposes a command about one task, and answers with where it is now."""
    call.propose(command, lambda outcome: show_state(call, task_id, outcome))


def show_state(call: Call, task_id: str, outcome: Outcome) -> None:
    """Answers with where a task is after a command."""
    shown = {"id": task_id, "status": STATUSES[outcome.status], "epoch": outcome.epoch, "revision": outcome.revision}
    if outcome.conflict:
        shown["conflict"] = outcome.conflict
    call.object(shown, outcome.revision)


def cancel(call: Call) -> None:
    """Cancels the task and its children."""
    task_id, body = call.task_id(), call.decode(_cancel)
    change(call, task_id, cmd.Cancel(task_id, body.mode == "kill", body.grace_ms))


def retry(call: Call) -> None:
    """Makes a parked or failed task ready again; of a graph that has ended, what did not complete."""
    task_id, body = call.task_id(), call.decode(_retry)
    if body.budget:
        call.check_permission("put_budget")
        call.is_audited = True
    if body.task_data is not UNSET and len(body.task_data) > PAYLOAD_BYTES_MAX:
        raise ProblemError(f"at most {PAYLOAD_BYTES_MAX} bytes", status=413, code="payload_too_large", field="/task_data")
    change(call, task_id, cmd.Retry(task_id, None if body.task_data is UNSET else body.task_data, body.budget))


def reschedule(call: Call) -> None:
    """Puts a live task back into the queue."""
    task_id, body = call.task_id(), call.decode(_reschedule)
    priority = None if body.priority is UNSET else body.priority
    not_before_us = None if body.not_before is UNSET else wall_us(body.not_before)
    change(call, task_id, cmd.Reschedule(task_id, body.exclude_agents, priority, not_before_us))
