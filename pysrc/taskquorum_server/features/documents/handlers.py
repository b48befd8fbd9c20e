"""Handlers for configuration documents: settings, tenants, pauses, templates and schedules.

All kinds are read, listed and deleted in the same way, and differ only in how a body is validated. A write replaces the whole
document. The settings are an exception, and are written by `settings.py`.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import msgspec
from msgspec import UNSET

from taskquorum.errors import InvalidError, NotFoundError, ProblemError
from taskquorum_server._native import StateReader
from taskquorum_server.features.documents import schema, templates, tenant_use
from taskquorum_server.features.documents.schema import (
    Pause,
    Schedule,
    Settings,
    Tenant,
)
from taskquorum_server.features.schedules import calendars
from taskquorum_server.features.state.keys import condition, show
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.decompose import PlanningContext
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.http import blob_references, lists, reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.put_bodies import decode_put
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.process.turns import paced

Check = Callable[[Any, str], int]
"""Callback that validates a request body for a tenant and raises ProblemError if it is invalid. For a schedule it returns the
next due time (wall clock, µs). For other documents it returns 0.
"""
CheckReferences = Callable[[StateReader, NodeContext, Any, str], None]
"""Callback that raises ProblemError if a request body refers to an object that the tenant does not have. It is called after this
node has caught up with the leader.
"""


@dataclass(frozen=True, slots=True)
class Documents:
    """The handlers for one kind of document."""

    kind: str
    decoder: msgspec.json.Decoder[Any]
    shown: type[msgspec.Struct]
    check: Check = lambda body, tenant: 0
    scoped: bool = False
    """True if each tenant has its own documents of this kind."""
    has_blobs: bool = False
    """True if the document can refer to blobs."""
    check_references: CheckReferences | None = None
    check_unused: Callable[[StateReader, str], None] | None = None
    """Raises ProblemError if the document with this name must not be deleted yet. It may run on another thread."""

    def _key(self, call: Call) -> tuple[str, str]:
        """Returns the document's tenant and name.

        The name is empty for a kind that has only one document, such as the settings.
        """
        tenant = call.query.get("tenant", DEFAULT_TENANT) if self.scoped else ""
        return tenant, call.name("id") if "id" in call.params else ""

    def put(self, call: Call, planning: NodeContext) -> None:
        """Creates or replaces a document, and responds with the stored version."""
        body = decode_put(call, self.decoder, self.shown)
        tenant, name = self._key(call)
        command = cmd.PutDocument(
            self.kind, body, tenant=tenant, name=name, next_wall_us=self.check(body, tenant), condition=condition(call)
        )
        if isinstance(body, Schedule) and body.paused is not UNSET:
            # Move `paused` from the document to the command, because the state machine stores it separately.
            command.paused = body.paused
            body.paused = UNSET

        def applied(outcome: Outcome) -> None:
            self._show(call, tenant, name, 201 if outcome.key_version == 1 else 200)

        may_show_blobs = self.has_blobs and blob_references.SHOWN_NAME in call.request.body

        def put() -> None:
            if may_show_blobs and (stored := call.state.document(self.kind, tenant, name)[1]) is not None:
                command.value = self.decoder.decode(blob_references.kept(msgspec.json.encode(body), stored))
            if self.check_references is not None:
                self.check_references(call.state, planning, body, tenant)
            call.propose(command, applied)

        if self.check_references is None and not may_show_blobs:
            put()
        else:
            call.node.await_read_index(put, call.fail)

    def get(self, call: Call) -> None:
        """Returns a document, with its revision as the ETag."""
        tenant, name = self._key(call)
        call.read(lambda: self._show(call, tenant, name, 200))

    def _show(self, call: Call, tenant: str, name: str, status: int) -> None:
        revision, text, own_revision = call.state.document(self.kind, tenant, name)
        if text is None:
            raise NotFoundError(
                f"the {self.kind} {name[:100]!r} was not found. Check the name and the tenant, or create it with PUT",
                field="id",
                revision=revision,
            )
        show(call, text, revision, own_revision, status)

    def delete(self, call: Call) -> None:
        tenant, name = self._key(call)

        def applied(outcome: Outcome) -> None:
            call.object({"revision": outcome.revision}, outcome.revision)

        command = cmd.DeleteDocument(self.kind, tenant=tenant, name=name, condition=condition(call))
        if self.check_unused is None:
            call.propose(command, applied)
            return
        check = partial(self.check_unused, call.state, name)
        call.node.await_read_index(lambda: reads.run(call, check, lambda _: call.propose(command, applied)), call.fail)

    def listing(self, call: Call) -> None:
        """Lists the documents of this kind, ordered by name."""
        tenant = call.query.get("tenant", DEFAULT_TENANT) if self.scoped else ""
        lists.answer(call, call.state.documents, {"kind": self.kind, "tenant": tenant})


def _check_pause(body: Pause, tenant: str) -> int:
    targets = [value for value in (body.task_type, body.tenant, body.label) if value is not UNSET]
    if len(targets) + body.all != 1:
        raise InvalidError(
            "a pause must set exactly one of the fields 'task_type', 'tenant', 'label' or 'all'", code="missing_field", field=""
        )
    return 0


def _check_template(body: templates.Template, tenant: str) -> int:
    templates.check(body)
    _check_submit(templates.rehearse(body), "/graph")
    return 0


def _check_schedule(body: Schedule, tenant: str) -> int:
    if (body.cron is None) == (body.every_ms is None):
        raise InvalidError(
            "a schedule must set exactly one of the fields 'cron' or 'every_ms'", code="missing_field", field="/cron"
        )
    if _check_submit(calendars.task_body(body, tenant, None), "/task").tenant != tenant:
        raise InvalidError(
            f"the task must belong to the schedule's tenant, {tenant!r}. Remove the task's tenant field", field="/task/tenant"
        )
    if body.cron is not None:
        # Aliases such as @daily are stored as five fields, which all releases can read.
        body.cron = calendars.expression(body.cron)
    next_us = calendars.next_due_us(body, time.time_ns() // 1000)
    if next_us == 0:
        raise InvalidError(
            f"the cron expression {body.cron!r} matches no time in the next 50 years. Check its day and month", field="/cron"
        )
    return next_us


def _check_schedule_references(state: StateReader, planning: NodeContext, body: Schedule, tenant: str) -> None:
    """Checks that the schedule's template, budgets and quotas exist. Otherwise every run of the schedule would fail to submit."""
    submit = _check_submit(calendars.task_body(body, tenant, None), "/task", planning)
    named: dict[tuple[str, str], None] = {}
    for sharing in filter(None, (spec.sharing for spec in paced(submit.command.tasks))):
        named |= dict.fromkeys([("budget", sharing.budget), *(("quota", name) for name in sharing.quotas)])
    for kind, name in paced(named):
        if name and state.budget_or_quota(kind, tenant, name)[1] is None:
            raise InvalidError(
                f"the {kind} {name[:100]!r} was not found. Create it before the schedule that uses it",
                code=f"unknown_{kind}",
                field="/task",
            )


def _check_submit(body: bytes, pointer: str, context: PlanningContext | None = None) -> normalize.Submit:
    """Validates a submit body without proposing it. The field of any error is prefixed with `pointer`."""
    try:
        return normalize.submit(body, "", context)
    except ProblemError as problem:
        problem.field = pointer + (problem.field or "")
        raise


SETTINGS: Final = Documents("settings", msgspec.json.Decoder(Settings), schema.SettingsShown)
TENANTS: Final = Documents("tenant", msgspec.json.Decoder(Tenant), schema.TenantShown, check_unused=tenant_use.check_unused)
PAUSES: Final = Documents("pause", msgspec.json.Decoder(Pause), schema.PauseShown, _check_pause)
TEMPLATES: Final = Documents(
    "template", msgspec.json.Decoder(templates.Template), schema.TemplateShown, _check_template, scoped=True, has_blobs=True
)
SCHEDULES: Final = Documents(
    "schedule",
    msgspec.json.Decoder(Schedule),
    schema.ScheduleShown,
    _check_schedule,
    scoped=True,
    has_blobs=True,
    check_references=_check_schedule_references,
)
