"""Handlers that publish, remove and list task types."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from taskquorum.errors import ConflictError, InvalidError, NotFoundError, ProblemError
from taskquorum_server._native import Refusal
from taskquorum_server.auth.access import ALL_TENANTS
from taskquorum_server.features.task_types import agent_rights, catalog
from taskquorum_server.features.task_types.meta_schema import mistake_in
from taskquorum_server.features.task_types.schema import Publication, TaskTypeList, TaskTypePublished, TaskTypeShown
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import problems, reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.put_bodies import decode_put
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

NAME_MAX: Final = 50
PUBLICATION_BYTES_MAX: Final = 32 << 10

_publication: Final = msgspec.json.Decoder(Publication)


def _own_type(call: Call) -> tuple[str, str]:
    """Returns the tenant and the type that a write refers to. Raises ForbiddenError if the token may not work on the type."""
    name = call.name("id", NAME_MAX)
    agent_rights.task_types_served(call, [name], "id")
    return agent_rights.tenant_served(call) or ALL_TENANTS, name


def _whom(tenant: str) -> str:
    return "all tenants" if tenant == ALL_TENANTS else f"the tenant {tenant!r}"


def _propose(call: Call, command: cmd.Command, then: Callable[[Outcome], None]) -> None:
    """Proposes a command that `_own_type` has authorized. `Call.propose` would reject its reserved tenant name."""
    call.node.propose((command,), lambda outcomes: then(outcomes[0]), call.fail)


def publish(call: Call) -> None:
    """Publishes a task type. Nothing is written if it is already published with the same content."""
    (tenant, name), body = _own_type(call), decode_put(call, _publication, TaskTypeShown)
    _check_size(body)
    if mistake := mistake_in(msgspec.json.encode(body.input_schema)):
        detail = f"input_schema is not a valid JSON Schema: {mistake}. Correct it, because model providers would refuse it"
        raise InvalidError(detail, field="/input_schema")
    owner = catalog.filed_under(tenant)

    def is_full(allowed: int) -> bool:
        return catalog.published_count(call.state, tenant) > allowed

    def refuse() -> None:
        raise ConflictError(
            f"the task type {name!r} was not published, because there is no room for more types for {_whom(tenant)} (at most "
            f"{catalog.PUBLISHED_MAX}). Remove one with `taskquorum types unpublish`",
            code="too_many_task_types",
            field="id",
        )

    def applied(outcome: Outcome) -> None:
        is_new = outcome.key_version == 1
        if outcome.refusal in (Refusal.TENANT_LIMIT, Refusal.TOO_MANY):
            refuse()
        elif outcome.refusal:
            raise problems.from_outcome(outcome)
        elif is_new and is_full(catalog.PUBLISHED_MAX):
            # Concurrent requests have all passed the check before the write.
            _propose(call, cmd.DeleteDocument(catalog.DOCUMENT_KIND, tenant=owner, name=name), lambda _: refuse())
        else:
            call.object(TaskTypePublished(name, tenant, outcome.revision), outcome.revision, 201 if is_new else 200)

    def write() -> None:
        revision, before = catalog.stored_publication(call.state, tenant, name)
        if msgspec.json.encode(before) == msgspec.json.encode(body):
            call.object(TaskTypePublished(name, tenant, revision), revision)
        elif before is None and is_full(catalog.PUBLISHED_MAX - 1):
            refuse()
        else:
            _propose(call, cmd.PutDocument(catalog.DOCUMENT_KIND, body, tenant=owner, name=name), applied)

    call.read(write)


def _check_size(body: Publication) -> None:
    if (size := len(msgspec.json.encode(body))) > PUBLICATION_BYTES_MAX:
        raise ProblemError(
            f"the description and schemas have {size} bytes, but the limit is {PUBLICATION_BYTES_MAX} bytes. Shorten them",
            status=413,
            code="payload_too_large",
            field="",
        )


def unpublish(call: Call) -> None:
    """Removes a task type's publication."""
    tenant, name = _own_type(call)

    def applied(outcome: Outcome) -> None:
        if outcome.refusal == Refusal.NOT_FOUND:
            raise NotFoundError(
                f"the task type {name!r} is not published for {_whom(tenant)}. Check the name, and pass the same tenant as when "
                "it was published",
                field="id",
            )
        if outcome.refusal:
            raise problems.from_outcome(outcome)
        call.object({"revision": outcome.revision}, outcome.revision)

    _propose(call, cmd.DeleteDocument(catalog.DOCUMENT_KIND, tenant=catalog.filed_under(tenant), name=name), applied)


def _read(call: Call, only: str | None, then: Callable[[TaskTypeList], None]) -> None:
    native = call.state
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    with_costs = not call.principal.relies_on_work(call.scopes)
    call.read(lambda: reads.run(call, lambda: catalog.list_task_types(native, tenant, only, with_costs=with_costs), then))


def get(call: Call) -> None:
    """Returns one task type."""
    name = call.name("id", NAME_MAX)

    def show(found: TaskTypeList) -> None:
        if not found.items:
            raise NotFoundError(
                f"the task type {name!r} is not published, and no live agent names it. Check the name and the tenant", field="id"
            )
        call.object(found.items[0])

    _read(call, name, show)


def listing(call: Call) -> None:
    """Lists the task types, ordered by name."""
    _read(call, None, call.object)
