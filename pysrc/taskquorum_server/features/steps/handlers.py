"""A task's steps: read by anybody who may read the task, written by the attempt that holds it."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import UNSET

from taskquorum.common.ids import new_task_id, uuid_bytes
from taskquorum.errors import InvalidError
from taskquorum_server.features.agents.polls import bounded
from taskquorum_server.features.steps.schema import AwaitBody, BeginBody, CallBody, ForgetBody, RecordBody, StepRecord
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.handlers import change, check_disk
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.features.tasks.specs import task_spec
from taskquorum_server.features.tasks.waits import unknown_task
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

_record: Final = msgspec.json.Decoder(RecordBody)
_begin: Final = msgspec.json.Decoder(BeginBody)
_call: Final = msgspec.json.Decoder(CallBody)
_await: Final = msgspec.json.Decoder(AwaitBody)
_forget: Final = msgspec.json.Decoder(ForgetBody)


def listing(call: Call) -> None:
    """Steps in the order of their records, up to 8 MiB a page."""
    raw = uuid_bytes(call.task_id())

    def show() -> None:
        revision, page = call.services.state.task_steps(raw, call.query.get("after", 0))
        if page is None:
            raise unknown_task()
        call.json(page, revision)

    call.read(show)


def _show(call: Call, outcome: Outcome) -> None:
    assert outcome.step is not None
    calls_ended, held_back, wait_ms, cluster_us = outcome.step
    shown = {
        "replayed": outcome.replayed,
        "held_back": held_back or None,
        "wait_ms": wait_ms,
        "calls_ended": calls_ended,
        "cluster_us": cluster_us,
        "revision": outcome.revision,
    }
    call.object(shown, outcome.revision)


def record(call: Call) -> None:
    """Also with a disk that is nearly full, as results are: the steps have been paid for."""
    task_id, body = call.task_id(), call.decode(_record)
    steps = [_record_of(step, position) for position, step in enumerate(body.steps)]
    command = cmd.RecordSteps(task_id, body.epoch, body.agent_id, body.generation, steps, body.read_revisions)
    call.propose(command, lambda outcome: _show(call, outcome))


def _record_of(step: StepRecord, position: int) -> cmd.StepRecord:
    if (step.error is UNSET) == (step.status == "failed"):
        raise InvalidError("a failed step has an error, and no other", field=f"/steps/{position}/error")
    record = cmd.StepRecord(cmd.StepId(step.name, step.key, step.n), step.status, step.round, cost=step.cost)
    if step.status == "completed":
        record.result = bounded(step.result, f"/steps/{position}/result")
    elif step.error is not UNSET:
        record.code, record.message = step.error.code, step.error.message
    elif step.status == "sleeping":
        record.sleep_ms = step.sleep_ms
    elif step.status == "abandoned":
        record.retry_after_ms = step.retry_after_ms
    return record


def begin(call: Call) -> None:
    """With `wait_ms`, a call that waits for others to end is answered when one has."""
    task_id, body = call.task_id(), call.decode(_begin)
    quota = "" if body.quota is UNSET else body.quota
    step = cmd.StepId(body.name, body.key, body.n)
    command = cmd.BeginStep(task_id, body.epoch, body.agent_id, body.generation, step, body.round, quota, body.estimate)
    until = call.services.loop.time() + call.query.get("wait_ms", 0) / 1000

    def on_applied(outcome: Outcome) -> None:
        left_s = until - call.services.loop.time()
        if outcome.step is None or outcome.step[1:3] != ("quota", 0) or left_s <= 0:
            _show(call, outcome)
            return
        tenant = call.services.tenancy.tenant_of_task(task_id) or ""
        call.services.quota_waits.wait(
            call,
            (tenant, quota),
            left_s,
            lambda has_room: call.propose(command, on_applied) if has_room else _show(call, outcome),
        )

    call.propose(command, on_applied)


def call_tasks(call: Call) -> None:
    task_id, body = call.task_id(), call.decode(_call)
    check_disk(call)
    estimator = normalize.CostEstimator(*call.services.state.task_budget(uuid_bytes(task_id)), call.services.planning)
    tasks = estimator.with_estimates([one.task for one in body.calls])
    specs = [_child(task, f"/calls/{position}/task") for position, task in enumerate(tasks)]
    steps = [cmd.StepId(one.name, one.key, one.n) for one in body.calls]
    command = cmd.CallTasks(task_id, body.epoch, body.agent_id, body.generation, steps, specs, body.read_revisions)

    def on_applied(outcomes: Sequence[Outcome]) -> None:
        [outcome] = outcomes
        if outcome.refusal:
            raise problems.from_outcome(outcome, re.sub(r"^/tasks(/\d+)", r"/calls\1/task", outcome.field) or None)
        _show(call, outcome)

    call.propose_all((command,), on_applied, call.fail)


def _child(task: TaskSubmit, where: str) -> cmd.TaskSpec:
    for field in ("id", "tenant", "idempotency_key", "decompose"):
        if getattr(task, field) is not UNSET:
            raise InvalidError(f"an awaited child has no {field}: it is known by its step", field=f"{where}/{field}")
    if task.dependencies:
        detail = "an awaited child has no dependencies: await what it needs, and give it that as data"
        raise InvalidError(detail, field=f"{where}/dependencies")
    return task_spec(task, new_task_id(), (), where)


def await_steps(call: Call) -> None:
    task_id, body = call.task_id(), call.decode(_await)
    conditions = (body.calls_ended, body.until_cluster_us, body.needs)
    change(call, task_id, cmd.AwaitSteps(task_id, body.epoch, body.agent_id, *conditions, body.cost))


def forget(call: Call) -> None:
    task_id, body = call.task_id(), call.decode(_forget)
    command = cmd.ForgetSteps(task_id, body.epoch, body.agent_id, body.generation, bounded(body.checkpoint, "/checkpoint"))
    call.propose(command, lambda outcome: _show(call, outcome))
