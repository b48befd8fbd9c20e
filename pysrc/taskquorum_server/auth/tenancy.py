"""Restricts callers of one tenant to its data.

Requests reach the state in two ways, and both are authorized here, not in the handlers: a path or query names what is read
(`authorize_path`), and every change is a command, which names every tenant, task and agent that it touches (`Tenancy.authorize`).
So an operation in a batch or a transaction is authorized like the single call, and no handler can forget it.

What always holds: objects of another tenant are answered as if they did not exist. A caller of all tenants costs nothing here.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.ids import is_uuid, uuid_bytes
from taskquorum.common.protocol import TENANT_LABEL
from taskquorum.errors import ConflictError, ForbiddenError, InvalidError, NotFoundError, ProblemError
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.protocol import Native

if TYPE_CHECKING:
    from taskquorum_server.features.agents.schema import Held
    from taskquorum_server.http.call import Call
    from taskquorum_server.http.routing import Route

AGENTS_CACHED_MAX: Final = 20_000
NO_TASK_ID: Final = "00000000-0000-0000-0000-000000000000"
"""A task id that no task has."""


# ---- what a command names --------------------------------------------------------------------------


class Reference(NamedTuple):
    """One thing that a command names: `kind` is `tenant`, `task`, `dependency`, `agent` or `new_agent`."""

    kind: str
    name: str
    position: int | None = None
    """Position of the operation in its transaction."""


def references(command: cmd.Command, at: int | None = None) -> Iterator[Reference]:
    """Everything of a tenant that a command names; `at` is its position in a transaction."""
    tenant, agent_id = getattr(command, "tenant", None), getattr(command, "agent_id", None)
    if tenant is not None:
        yield Reference("tenant", tenant, at)
    if agent_id is not None:
        yield Reference("new_agent" if isinstance(command, cmd.RegisterAgent) else "agent", agent_id, at)
    lock_owner = getattr(command, "owner", None)
    if isinstance(command, cmd.Plan):
        yield from references(command.complete, at)
    holders = (command, *getattr(command, "bids", ()))
    if isinstance(lock_owner, cmd.LockOwner) and lock_owner.task_id:
        holders = (*holders, lock_owner)
    for task_id in (getattr(holder, "task_id", None) for holder in holders):
        if task_id is not None:
            yield Reference("task", task_id, at)
    specs: Sequence[cmd.TaskSpec] = getattr(command, "tasks", ())
    own_ids = {spec.id for spec in specs}
    for spec in specs:
        for dependency in spec.dependencies:
            if dependency not in own_ids:
                yield Reference("dependency", dependency, at)
    if isinstance(command, cmd.Txn):
        for side in (command.then, command.otherwise):
            for position, operation in enumerate(side):
                yield from references(operation.command, position)


# ---- whose it is -----------------------------------------------------------------------------------


class _Task(Struct):
    task_id: str | None = None


class _AgentLabels(Struct):
    agent_epoch: int = 0
    labels: dict[str, str] = {}


_decode_agent: Final = msgspec.json.Decoder(_AgentLabels).decode


class Tenancy:
    """Tenants of tasks and agents in this node's state; belongs to the event loop's thread."""

    def __init__(self, native: Native) -> None:
        self._native = native
        self._agents: dict[str, tuple[int, str]] = {}

    def tenant_of_task(self, task_id: str) -> str | None:
        """The task's tenant; None for a task that is not in this node's state."""
        return self._native.task_budget(uuid_bytes(task_id))[0] or None if is_uuid(task_id) else None

    def tenant_of_agent(self, agent_id: str) -> str | None:
        """The tenant that the agent works for, "" for all; None for an agent that is not in this node's state."""
        _, epoch, _ = self._native.agent_epoch(agent_id)
        if not epoch:
            return None
        known = self._agents.get(agent_id)
        if known is None or known[0] != epoch:
            _, text = self._native.agent(agent_id)
            if text is None:
                return None
            agent = _decode_agent(text)
            if len(self._agents) >= AGENTS_CACHED_MAX:
                self._agents.clear()
            known = self._agents[agent_id] = (agent.agent_epoch, agent.labels.get(TENANT_LABEL, ""))
        return known[1]

    def owner_of(self, reference: Reference) -> str | None:
        """The tenant of what a command names; None when it is not in this node's state."""
        if reference.kind == "tenant":
            return reference.name
        return self.tenant_of_agent(reference.name) if reference.kind.endswith("agent") else self.tenant_of_task(reference.name)

    def authorize(self, tenant: str, command: cmd.Command) -> tuple[ProblemError | None, bool]:
        """(why a caller of the tenant may not propose the command, whether all that it names is in this node's state)"""
        if isinstance(command, cmd.Submit) and command.tenant == tenant and not any(spec.dependencies for spec in command.tasks):
            return None, True  # Most submits name their tenant alone.
        named = list(references(command))
        if not named:
            return ForbiddenError(
                "the call needs a token for all tenants, this one is for a single tenant", code="wrong_tenant"
            ), True
        all_known = True
        for reference in named:
            owner = self.owner_of(reference)
            if owner is None:
                all_known = False
            elif owner != tenant:
                problem = hidden_error(reference)
                if reference.position is not None:
                    problem.extra["index"] = reference.position
                return problem, True
        return None, all_known

    def split_by_tenant(self, tenant: str, items: bytes) -> tuple[bytes, list[str]]:
        """Of a JSON array of assignments or calls: those of the tenant's tasks, and the ids of the others."""
        kept, others = [], []
        for item in _decode_items(items):
            task_id = _decode_task(item).task_id or ""
            if self.tenant_of_task(task_id) == tenant:
                kept.append(bytes(item))
            else:
                others.append(task_id)
        return (b"[" + b",".join(kept) + b"]" if others else items), others


_decode_items: Final = msgspec.json.Decoder(list[Raw]).decode
_decode_task: Final = msgspec.json.Decoder(_Task).decode


def hidden_error(reference: Reference) -> ProblemError:
    """How another tenant's is answered: as if there were none."""
    match reference.kind:
        case "tenant":
            return wrong_tenant("/tenant")
        case "dependency":
            return InvalidError(f"no task {reference.name}", code="unknown_dependency")
        case "agent":
            return NotFoundError("there is no such agent: register", code="unknown_agent", field="id")
        case "new_agent":
            # The one thing that cannot be hidden: ids are the whole cluster's.
            return ConflictError("the id is taken", code="exists", field="/id")
        case _:
            return NotFoundError("there is no task with this id", field="id")


def wrong_tenant(field: str) -> ForbiddenError:
    return ForbiddenError("the token is for another tenant", code="wrong_tenant", field=field)


# ---- requests --------------------------------------------------------------------------------------


def pin_tenant(call: Call, route: Route, tenant: str) -> None:
    """Fixes the query's tenant. Raises ForbiddenError when it names another."""
    if "tenant" in route.query:
        if call.query.get("tenant", tenant) != tenant:
            raise wrong_tenant("tenant")
        call.query = {**call.query, "tenant": tenant}


def authorize_path(call: Call, route: Route, then: Callable[[], None]) -> None:
    """Calls `then` if the object that the path names belongs to the caller's tenant, or does not exist."""
    tenant = call.tenant
    if tenant is None:
        then()
        return
    pin_tenant(call, route, tenant)
    if not route.subject:
        then()
        return
    reference = Reference(route.subject, call.params["id"])
    with_local_state = call.query.get("consistency") == "local"

    def authorize(final: bool) -> None:
        owner = call.services.tenancy.owner_of(reference)
        if owner is None and not final:
            call.services.node.await_read_index(lambda: authorize(True), call.fail)
        elif owner in (None, tenant):
            then()
        else:
            raise hidden_error(reference)

    authorize(with_local_state)


def authorize_commands(
    call: Call, commands: Sequence[cmd.Command], then: Callable[[Sequence[ProblemError | None]], None]
) -> None:
    """Passes to `then`, for each command, why the caller may not propose it, or None."""
    tenant, tenancy = call.tenant, call.services.tenancy
    if tenant is None:
        then([None] * len(commands))
        return
    found = [tenancy.authorize(tenant, command) for command in commands]
    if all(all_known for _, all_known in found):
        then([problem for problem, _ in found])
        return
    # What is still unknown after the read index does not exist, and is refused by the state machine.
    call.services.node.await_read_index(lambda: then([tenancy.authorize(tenant, command)[0] for command in commands]), call.fail)


def find_hidden_tasks(call: Call, task_ids: Collection[str], then: Callable[[Collection[str]], None]) -> None:
    """Passes to `then` those of the tasks that belong to other tenants."""
    tenant, tenancy = call.tenant, call.services.tenancy
    if tenant is None or not task_ids:
        then(())
        return

    def find() -> None:
        then([task_id for task_id in task_ids if tenancy.tenant_of_task(task_id) not in (None, tenant)])

    if any(tenancy.tenant_of_task(task_id) is None for task_id in task_ids):
        call.services.node.await_read_index(find, call.fail)
    else:
        find()


def check_held(call: Call, held: Sequence[Held], then: Callable[[], None]) -> None:
    """Calls `then` unless the agent claims to hold another tenant's task: the answer would reveal it."""

    def check(hidden: Collection[str]) -> None:
        if hidden:
            raise hidden_error(Reference("task", next(iter(hidden))))
        then()

    find_hidden_tasks(call, () if call.tenant is None else [item.task_id for item in held], check)


def visible_candidates(call: Call, agents: Sequence[dict[str, Any]] | None) -> list[dict[str, Any]]:
    """Of the agents that a task might go to, those that work for the caller's tenant or for all."""
    return [agent for agent in agents or () if call.services.tenancy.tenant_of_agent(str(agent["agent_id"])) in ("", call.tenant)]


def filter_by_label(
    page: tuple[int, bytes, str | None, int | None], label: tuple[str, str]
) -> tuple[int, bytes, str | None, int | None]:
    """A page of agents without those that lack a label: the node filters by one label only, and that is the tenant's. No total
    count."""
    revision, items, cursor, _ = page
    kept = [bytes(item) for item in _decode_items(items) if _decode_agent(item).labels.get(label[0]) == label[1]]
    return revision, b"[" + b",".join(kept) + b"]", cursor, None


def agent_labels(call: Call, labels: dict[str, Any]) -> dict[str, Any]:
    """An agent's labels, with the tenant that it works for. Raises ForbiddenError when they name another than the caller's."""
    tenant = call.tenant
    if tenant is None:
        return labels
    if labels.get(TENANT_LABEL, tenant) != tenant:
        raise wrong_tenant(f"/labels/{TENANT_LABEL}")
    return {**labels, TENANT_LABEL: tenant}
