"""Restricts a caller that is bound to a tenant to that tenant's data.

Authorization happens here instead of in the handlers, so no handler can omit it. Reads name their object in the path or query and
are checked by `authorize_object`, or by `check_task` in an operation. Writes are commands, which name every tenant, task and
agent that they touch, and are checked by `authorize_commands`. An operation in a batch or transaction is therefore checked in the
same way as a single request.

Objects of another tenant are treated as if they did not exist. The same functions also enforce the limits of the `work`
scope, which are defined in `work_limits.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol

import msgspec
from msgspec import Raw

from taskquorum.common.ids import is_uuid, uuid_bytes
from taskquorum.common.protocol import TENANT_LABEL
from taskquorum.errors import ConflictError, ForbiddenError, InvalidError, NotFoundError, ProblemError
from taskquorum_server._native import AgentStatus, StateReader
from taskquorum_server._native import Node as NativeNode
from taskquorum_server.auth import work_limits
from taskquorum_server.auth.access import Principal
from taskquorum_server.auth.work_limits import AgentFacts
from taskquorum_server.http import rejection_text
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node
from taskquorum_server.process.turns import paced

AGENTS_CACHED_MAX: Final = 20_000
NO_TASK_ID: Final = "00000000-0000-0000-0000-000000000000"
"""A task id that never belongs to a real task."""


# ---- objects that a command refers to ----


class Reference(NamedTuple):
    """An object that a command refers to. `kind` is `tenant`, `task`, `dependency`, `agent` or `new_agent`."""

    kind: str
    name: str
    position: int | None = None
    """Position of the operation in its transaction."""


def references(command: cmd.Command, at: int | None = None) -> Iterator[Reference]:
    """Yields every tenant-owned object that a command refers to. `at` is the command's position in a transaction."""
    tenant = getattr(command, "tenant", None)
    agent_id = getattr(command, "agent_id", None)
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
    specs: Sequence[cmd.TaskSpec] = getattr(command, "members", ()) or getattr(command, "tasks", ())
    own_ids = {spec.id for spec in specs}
    for spec in paced(specs):
        for dependency in spec.dependencies:
            if dependency not in own_ids:
                yield Reference("dependency", dependency, at)
    if isinstance(command, cmd.Txn):
        for side in (command.then, command.otherwise):
            for position, operation in enumerate(side):
                yield from references(cmd.command_of(operation), position)


# ---- ownership ----


_decode_agent: Final = msgspec.json.Decoder(AgentFacts).decode


class Tenancy:
    """Looks up the tenants of tasks and agents in this node's state. Use it only from the event loop's thread."""

    def __init__(self, native: StateReader) -> None:
        self._native = native
        self._agents: dict[str, AgentFacts] = {}

    def tenant_of_task(self, task_id: str) -> str | None:
        """Returns the task's tenant, or None if the task is not in this node's state."""
        return self._native.task_budget(uuid_bytes(task_id))[0] or None if is_uuid(task_id) else None

    def tenant_of_agent(self, agent_id: str) -> str | None:
        """Returns the agent's tenant, "" if it works for all tenants, or None if the agent is not in this node's state."""
        agent = self.agent(agent_id)
        return None if agent is None else agent.labels.get(TENANT_LABEL, "")

    def agent(self, agent_id: str) -> AgentFacts | None:
        """Returns the agent's newest registration in this node's state."""
        _, epoch, _ = self._native.agent_epoch(agent_id)
        if not epoch:
            return None
        known = self._agents.get(agent_id)
        if known is None or known.agent_epoch != epoch:
            _, text = self._native.agent(agent_id)
            if text is None:
                return None
            if len(self._agents) >= AGENTS_CACHED_MAX:
                self._agents.clear()
            known = self._agents[agent_id] = _decode_agent(text)
        return known

    def owner_of(self, reference: Reference) -> str | None:
        """Returns the tenant that owns the referenced object, or None if the object is not in this node's state."""
        if reference.kind == "tenant":
            return reference.name
        return self.tenant_of_agent(reference.name) if reference.kind.endswith("agent") else self.tenant_of_task(reference.name)

    def authorize(
        self, tenant: str, command: cmd.Command, own_agents: set[str] | None = None
    ) -> tuple[ProblemError | None, bool]:
        """Checks whether a caller of `tenant` may propose the command.

        `own_agents` caches the agents that have already passed the check in this request.

        Returns the error (None if the command is allowed), and whether all referenced objects were found in this node's state.
        """
        if isinstance(command, cmd.Submit) and command.tenant == tenant and not any(spec.dependencies for spec in command.tasks):
            return None, True  # Fast path: most submits refer only to their own tenant.
        named = dict.fromkeys(references(command))
        if not named:
            return ForbiddenError(
                "this request needs a token for all tenants, but the token is bound to one tenant. Use a token whose "
                "tenant is '*'",
                code="wrong_tenant",
            ), True
        all_known = True
        own_agents = set() if own_agents is None else own_agents
        for reference in paced(named):
            if reference.kind == "agent" and reference.name in own_agents:
                continue
            owner = self.owner_of(reference)
            if owner is None:
                all_known = False
            elif owner != tenant:
                problem = hidden_error(reference)
                if reference.position is not None:
                    problem.extra["index"] = reference.position
                return problem, True
            elif reference.kind == "agent":
                own_agents.add(reference.name)
        return None, all_known


_decode_items: Final = msgspec.json.Decoder(list[Raw]).decode


def hidden_error(reference: Reference) -> ProblemError:
    """Returns the error for another tenant's object. It reads like the error for an object that does not exist."""
    match reference.kind:
        case "tenant":
            return wrong_tenant("/tenant")
        case "dependency":
            return InvalidError(rejection_text.plain(f"no task {reference.name}"), code="unknown_dependency")
        case "agent":
            return NotFoundError(
                "the agent is not registered. Check the id, or register the agent with POST /api/v1/agents",
                code="unknown_agent",
                field="id",
            )
        case "new_agent":
            # This conflict cannot be hidden, because agent ids are unique across all tenants.
            return ConflictError("the agent id is already in use. Choose another id", code="exists", field="/id")
        case _:
            return NotFoundError(
                "the task was not found. Check the id; finished tasks are deleted after the retention period", field="id"
            )


def wrong_tenant(field: str) -> ForbiddenError:
    return ForbiddenError(
        "the token is for another tenant than the request names. Leave out the tenant, or use a token for that tenant",
        code="wrong_tenant",
        field=field,
    )


# ---- requests --------------------------------------------------------------------------------------


class Requester(Protocol):
    """The caller of a request (`http.caller.Caller`), as far as authorization needs it."""

    node: Node
    state: NativeNode
    tenancy: Tenancy
    principal: Principal
    scopes: tuple[str, ...]

    @property
    def tenant(self) -> str | None: ...
    def fail(self, problem: ProblemError) -> None: ...


def requested_tenant(call: Requester, named: str | None) -> str | None:
    """Returns the tenant that a request names, or else the caller's. Raises ForbiddenError if it names another tenant."""
    tenant = call.tenant
    if tenant is not None and named not in (None, tenant):
        raise wrong_tenant("tenant")
    return tenant or named


def authorize_object(
    call: Requester, reference: Reference, then: Callable[[], object], *, local: bool, input_of: str | None = None
) -> None:
    """Calls `then` if the caller may use the task or agent. For a tenant, a missing task equals that of another tenant.

    With `local`, this node's state decides even if it is out of date. `input_of` is a task that needs this task's result.
    """
    tenant = call.tenant
    is_limited = _is_limited(call.principal, reference.kind, call.scopes)
    if tenant is None and not is_limited:
        then()
        return

    def authorize(final: bool) -> None:
        owner = call.tenancy.owner_of(reference)
        if tenant is not None and owner not in (None, tenant):
            raise hidden_error(reference)
        problem = _object_problem(call, reference, input_of) if is_limited else None
        if not final and (owner is None or problem is not None):
            # This node may not have applied the newest registration or submit yet.
            call.node.await_read_index(lambda: authorize(True), call.fail)
        elif tenant is not None and owner is None and reference.kind == "task":
            raise hidden_error(reference)  # Any other error of the handler would show that the id is not in use.
        elif problem is not None:
            raise problem
        else:
            then()

    authorize(local)


def check_task(call: Requester, task_id: str) -> None:
    """Raises ProblemError if the caller may not use the task. Call it when this node's state is current enough to read."""
    if call.tenant is not None or call.principal.task_types:
        authorize_object(call, Reference("task", task_id), lambda: None, local=True)


def check_session(call: Requester, tenant: str, name: str) -> None:
    """Checks that the caller may read a session, and raises ForbiddenError otherwise.

    A token that is limited to certain task types may read it only while the session's current turn has one of those types.
    """
    if _is_limited(call.principal, "task", call.scopes):
        work_limits.check_session(call.state, call.principal, tenant, name)


def _is_limited(principal: Principal, kind: str, scopes: Collection[str]) -> bool:
    """Returns whether the caller may only access its own agents or its token's task types in this request.

    `kind` is the kind of object being accessed, and `scopes` are the scopes that allow the request.
    """
    return principal.relies_on_work(scopes) and (kind.endswith("agent") or bool(principal.task_types))


def _object_problem(call: Requester, reference: Reference, input_of: str | None) -> ProblemError | None:
    if input_of and work_limits.is_input(call.state, call.principal, reference.name, input_of):
        return None
    return _work_problem(call, reference, or_descendant=call.scopes != ("work",))


def _work_problem(call: Requester, reference: Reference, *, or_descendant: bool) -> ProblemError | None:
    """Returns the error if a `work` token may not access the agent or task because of its fleet or task types, or else None."""
    if reference.kind == "agent":
        agent = call.tenancy.agent(reference.name)
        return None if agent is None else work_limits.agent_problem(call.principal, reference.name, agent)
    return work_limits.task_problem(call.state, call.principal, reference.name, or_descendant=or_descendant)


_Verdict = tuple[ProblemError | None, bool]
"""The result of authorizing a command: the error (None if it is allowed), and whether the result is final. If it is not, the
check is repeated after this node has caught up with the leader.
"""
_ALLOWED: Final[_Verdict] = (None, True)


def _authorize_work(call: Requester, command: cmd.Command, own_agents: set[str]) -> _Verdict:
    """Checks that a command from a `work` token only refers to the token's own agents and task types.

    `own_agents` caches the agents that have already passed the check in this request.
    """
    principal = call.principal
    if isinstance(command, cmd.RegisterAgent):
        is_live = call.state.agent_epoch(command.agent_id)[2] in (AgentStatus.UP, AgentStatus.DRAINING)
        live = call.tenancy.agent(command.agent_id) if is_live else None
        # An id that looks free here may just have been taken through another node.
        return work_limits.registration_problem(principal, command, live), False
    if isinstance(command, cmd.SendSignal) and _is_limited(principal, "task", call.scopes):
        return work_limits.broadcast_problem(principal), True
    if not principal.task_types and getattr(command, "agent_id", None) in own_agents:
        return _ALLOWED
    is_certain = True
    for part, position in _parts(command):
        is_attempt = isinstance(part, cmd.Plan) or hasattr(part, "agent_id")
        # The `submit` scope also allows transactions, but operations that act as an agent require `work`.
        scopes = ("work",) if is_attempt and position is not None else call.scopes
        for reference in paced(dict.fromkeys(references(part, position))):
            if reference.kind == "tenant" or not _is_limited(principal, reference.kind, scopes):
                continue
            problem = _work_problem(call, reference, or_descendant=reference.kind == "dependency" or not is_attempt)
            if problem is not None:
                if position is not None:
                    problem.extra["index"] = position
                return problem, False
            if call.tenancy.owner_of(reference) is None:
                is_certain = False
            elif reference.kind == "agent":
                own_agents.add(reference.name)
    return None, is_certain


def _parts(command: cmd.Command) -> list[tuple[cmd.Command, int | None]]:
    """Returns the operations of a transaction with their positions. Any other command is returned as the only item."""
    if not isinstance(command, cmd.Txn):
        return [(command, None)]
    return [(cmd.command_of(operation), at) for side in (command.then, command.otherwise) for at, operation in enumerate(side)]


def authorize_commands(
    call: Requester, commands: Sequence[cmd.Command], then: Callable[[Sequence[ProblemError | None]], None]
) -> None:
    """Authorizes the commands and calls `then` with one entry per command: the error, or None if it is allowed."""
    tenant = call.tenant
    tenancy = call.tenancy
    is_worker = call.principal.relies_on_work(("work",))
    if tenant is None and not is_worker:
        then([None] * len(commands))
        return

    def verdicts() -> Iterator[_Verdict]:
        tenants_agents = set[str]()
        own_agents = set[str]()
        for command in paced(commands):
            problem, is_certain = _ALLOWED if tenant is None else tenancy.authorize(tenant, command, tenants_agents)
            if problem is None and is_worker:
                problem, is_work_certain = _authorize_work(call, command, own_agents)
                is_certain &= is_work_certain
            yield problem, is_certain

    found = list(verdicts())
    if all(is_certain for _, is_certain in found):
        then([problem for problem, _ in found])
        return
    # Wait until this node has caught up with the leader, and check again. An object that is still unknown then does not exist, so
    # the command can be allowed here and the state machine will reject it.
    call.node.await_read_index(lambda: then([problem for problem, _ in verdicts()]), call.fail)


def find_hidden_tasks(call: Requester, task_ids: Collection[str], then: Callable[[Collection[str]], None]) -> None:
    """Passes to `then` the tasks that belong to other tenants, or are outside the token's task types."""
    tenant = call.tenant
    tenancy = call.tenancy
    is_limited = bool(call.principal.task_types) and _is_limited(call.principal, "task", call.scopes)
    if (tenant is None and not is_limited) or not task_ids:
        then(())
        return

    def is_hidden(task_id: str, owner: str | None) -> bool:
        if tenant is not None and owner not in (None, tenant):
            return True
        return is_limited and _work_problem(call, Reference("task", task_id), or_descendant=True) is not None

    def find(final: bool) -> None:
        hidden = []
        for task_id in paced(task_ids):
            owner = tenancy.tenant_of_task(task_id)
            if owner is None and not final:  # This node may not have applied the task's submit yet.
                call.node.await_read_index(lambda: find(True), call.fail)
                return
            if is_hidden(task_id, owner):
                hidden.append(task_id)
        then(hidden)

    find(False)


def visible_candidates(call: Requester, agents: Sequence[dict[str, Any]] | None) -> list[dict[str, Any]]:
    """Returns the candidate agents that work for the caller's tenant or for all tenants."""
    return [agent for agent in agents or () if call.tenancy.tenant_of_agent(str(agent["agent_id"])) in ("", call.tenant)]


def filter_by_label(
    page: tuple[int, bytes, str | None, int | None], label: tuple[str, str]
) -> tuple[int, bytes, str | None, int | None]:
    """Removes the agents that lack `label` from a page, and drops the page's total count.

    The native query can filter by only one label, which is already used for the tenant.
    """
    revision, items, cursor, _ = page
    kept = [bytes(item) for item in _decode_items(items) if _decode_agent(item).labels.get(label[0]) == label[1]]
    return revision, b"[" + b",".join(kept) + b"]", cursor, None


def agent_labels(call: Requester, labels: dict[str, Any]) -> dict[str, Any]:
    """Adds the caller's fleet and tenant to an agent's labels. Raises ForbiddenError if the labels name another tenant."""
    if call.principal.fleet:
        labels = {**labels, work_limits.FLEET_LABEL: call.principal.fleet}
    tenant = call.tenant
    if tenant is None:
        return labels
    if labels.get(TENANT_LABEL, tenant) != tenant:
        raise wrong_tenant(f"/labels/{TENANT_LABEL}")
    return {**labels, TENANT_LABEL: tenant}
