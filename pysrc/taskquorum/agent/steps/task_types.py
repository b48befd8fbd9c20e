"""Reads the task types that serve a task's tenant, as a step."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from taskquorum.agent.attempt.requests import for_attempt
from taskquorum.agent.replay.call import Work
from taskquorum.agent.runtime.callers import await_from
from taskquorum.agent.step_inputs.request_digests import bookkeeping
from taskquorum.agent.steps import entries

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState


def read(state: AttemptState, names: Iterable[str] | None) -> Any:
    wanted = None if names is None else [names] if isinstance(names, str) else list(dict.fromkeys(names))
    if isinstance(names, set | frozenset):
        wanted = sorted(names)

    async def request() -> Any:
        return await state.requests.request("GET", "/task-types", None, {"tenant": state.tenant})

    @bookkeeping
    async def list_types() -> list[Mapping[str, Any]]:
        response = await await_from(state.requests.loop, for_attempt(state, request))
        known = {item["name"]: item for item in response["items"]}
        if wanted is None:
            return list(known.values())
        return [known.get(name) or unlisted_type(name, response["any_type_agents"]) for name in wanted]

    work = Work(list_types, only_reads=True)
    return entries.perform_one(state, entries.draw(state, "step", "ctx.task_types", None, None, {"names": wanted}, work))


def unlisted_type(name: str, agents: int) -> dict[str, Any]:
    """Describes a type that is neither published nor named by a live agent. Its capabilities are unknown."""
    unknown = dict.fromkeys(("input_schema", "output_schema", "p50_ms", "p90_ms"))
    return {"name": name, "published": False, "description": "", "agents": agents, **unknown}
