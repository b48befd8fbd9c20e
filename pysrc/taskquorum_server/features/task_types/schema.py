"""Request bodies and responses for task types."""

from __future__ import annotations

from typing import Any

from msgspec import UNSET, Struct, UnsetType

from taskquorum_server.http.field_types import Text


class Publication(Struct, forbid_unknown_fields=True):
    """Describes a task type for the people and models that submit it.

    `input_schema` is the JSON Schema of a task's data, and `output_schema` that of its result. The cluster checks only the
    tasks of awaited graphs, plans and dry runs, and the arguments of MCP tools, against `input_schema`.
    """

    description: Text = ""
    input_schema: dict[str, Any] | None = None
    output_schema: dict[str, Any] | None = None


class TaskTypePublished(Struct):
    """`tenant` is `*` for a type that is published for all tenants."""

    name: str
    tenant: str
    revision: int


class TaskTypeShown(Struct):
    """A task type. `agents` counts the live agents that accept it.

    `p50_ms` and `p90_ms` are percentiles of the run times of the tenant's latest completed tasks, or null if there are none.
    """

    name: str
    published: bool
    description: str
    input_schema: dict[str, Any] | None
    output_schema: dict[str, Any] | None
    agents: int
    p50_ms: float | None
    p90_ms: float | None
    capabilities: dict[str, float] = {}
    """The highest level of each capability that one of those agents has declared."""
    mean_cost: dict[str, int] | UnsetType = UNSET
    """The mean of what those tasks have spent, without their children. A token with only the scope `work` does not get it."""


class TaskTypeList(Struct):
    """The task types, ordered by name.

    `any_type_agents` counts the live agents that accept every type. `complete` is false if there are too many agents or types to
    list them all.
    """

    items: list[TaskTypeShown]
    any_type_agents: int
    complete: bool
