"""The operator's documents: settings, tenants, pauses, templates and schedules.

All are read, listed and deleted alike; what differs is how a body is checked. A document is written whole.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import UNSET

from taskquorum.errors import InvalidError, NotFoundError, ProblemError
from taskquorum_server.features.documents import templates
from taskquorum_server.features.documents.schema import (
    Pause,
    Schedule,
    Settings,
    TemplateShown,
    Tenant,
)
from taskquorum_server.features.schedules import calendars
from taskquorum_server.features.state.keys import condition, show
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import lists
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.node.protocol import Native

if TYPE_CHECKING:
    from taskquorum_server.features.tasks.decompose import PlanningContext
    from taskquorum_server.services import Services

_decode_template: Final = msgspec.json.Decoder(TemplateShown).decode

Check = Callable[[Any, str], int]
"""Raises ProblemError for a body that is invalid for its tenant; returns when it is due next, wall time in µs, 0 for never."""
CheckReferences = Callable[["Services", Any, str], None]
"""Raises ProblemError for a body that refers to what its tenant does not have. Called when the node is up to date."""


@dataclass(frozen=True, slots=True)
class Documents:
    """The calls on one kind of document."""

    kind: str
    decoder: msgspec.json.Decoder[Any]
    check: Check = lambda body, tenant: 0
    scoped: bool = False
    """Each tenant has its own."""
    check_references: CheckReferences | None = None

    def _key(self, call: Call) -> tuple[str, str]:
        """Tenant and name; a kind without names has one document."""
        tenant = call.query.get("tenant", DEFAULT_TENANT) if self.scoped else ""
        return tenant, call.name("id") if "id" in call.params else ""

    def put(self, call: Call) -> None:
        """Writes a document whole; the answer shows it."""
        body = call.decode(self.decoder)
        tenant, name = self._key(call)
        command = cmd.PutDocument(self.kind, body, tenant, name, self.check(body, tenant), condition(call))

        def applied(outcome: Outcome) -> None:
            self._show(call, tenant, name, 201 if outcome.key_version == 1 else 200)

        def put() -> None:
            if self.check_references is not None:
                self.check_references(call.services, body, tenant)
            call.propose(command, applied)

        if self.check_references is None:
            put()
        else:
            call.services.node.await_read_index(put, call.fail)

    def get(self, call: Call) -> None:
        """A document, with its revision as entity tag."""
        tenant, name = self._key(call)
        call.read(lambda: self._show(call, tenant, name, 200))

    def _show(self, call: Call, tenant: str, name: str, status: int) -> None:
        revision, text, own_revision = call.services.state.document(self.kind, tenant, name)
        if text is None:
            raise NotFoundError(f"there is no {self.kind} {name[:100]!r}", field="id", revision=revision)
        show(call, text, revision, own_revision, status)

    def delete(self, call: Call) -> None:
        """Deletes a document."""
        tenant, name = self._key(call)

        def applied(outcome: Outcome) -> None:
            call.object({"revision": outcome.revision}, outcome.revision)

        call.propose(cmd.DeleteDocument(self.kind, tenant, name, condition(call)), applied)

    def listing(self, call: Call) -> None:
        """The documents of this kind, by name."""
        tenant = call.query.get("tenant", DEFAULT_TENANT) if self.scoped else ""
        lists.answer(call, call.services.state.documents, {"kind": self.kind, "tenant": tenant})


def stored_template(native: Native, tenant: str, name: str, pointer: str) -> TemplateShown:
    """A template as this node has it. Raises InvalidError `unknown_template` with the field `pointer`."""
    _, text, _ = native.document("template", tenant, name)
    if text is None:
        raise InvalidError(f"the tenant has no template {name[:100]!r}", code="unknown_template", field=pointer)
    return _decode_template(text)


def _check_pause(body: Pause, tenant: str) -> int:
    targets = [value for value in (body.task_type, body.tenant, body.label) if value is not UNSET]
    if len(targets) + body.all != 1:
        raise InvalidError("exactly one of task_type, tenant, label and all says what is paused", code="missing_field", field="")
    return 0


def _check_template(body: templates.Template, tenant: str) -> int:
    templates.check(body)
    _check_submit(templates.rehearse(body), "/graph")
    return 0


def _check_schedule(body: Schedule, tenant: str) -> int:
    if (body.cron is None) == (body.every_ms is None):
        raise InvalidError("either cron or every_ms says when", code="missing_field", field="/cron")
    if _check_submit(calendars.task_body(body, tenant, None), "/task").tenant != tenant:
        raise InvalidError("a schedule submits for its own tenant", field="/task/tenant")
    if body.cron is not None:
        body.cron = calendars.expression(body.cron)  # Stored as fields, which every release reads.
    next_us = calendars.next_due_us(body, time.time_ns() // 1000)
    if next_us == 0:
        raise InvalidError("there is no such time", field="/cron")
    return next_us


def _check_schedule_references(services: Services, body: Schedule, tenant: str) -> None:
    """A template, budget or quota that is not there would cost every due time its task."""
    submit = _check_submit(calendars.task_body(body, tenant, None), "/task", services.planning)
    for sharing in filter(None, (spec.sharing for spec in submit.command.tasks)):
        for kind, name in (("budget", sharing.budget), *(("quota", name) for name in sharing.quotas)):
            if name and services.state.budget_or_quota(kind, tenant, name)[1] is None:
                raise InvalidError(f"there is no {kind} {name[:100]}", code=f"unknown_{kind}", field="/task")


def _check_submit(body: bytes, pointer: str, context: PlanningContext | None = None) -> normalize.Submit:
    """Raises what a submit of this body would be refused with before it is proposed, with the field below `pointer`."""
    try:
        return normalize.submit(body, "", context)
    except ProblemError as problem:
        problem.field = pointer + (problem.field or "")
        raise


SETTINGS: Final = Documents("settings", msgspec.json.Decoder(Settings))
TENANTS: Final = Documents("tenant", msgspec.json.Decoder(Tenant))
PAUSES: Final = Documents("pause", msgspec.json.Decoder(Pause), _check_pause)
TEMPLATES: Final = Documents("template", msgspec.json.Decoder(templates.Template), _check_template, scoped=True)
SCHEDULES: Final = Documents(
    "schedule", msgspec.json.Decoder(Schedule), _check_schedule, scoped=True, check_references=_check_schedule_references
)
