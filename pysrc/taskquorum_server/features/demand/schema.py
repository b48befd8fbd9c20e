"""Query parameters, request bodies and responses for demand and pool reports."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum_server.http import query
from taskquorum_server.http.field_types import Labels, Level, Name, Resources, TaskType

TaskTypes = Annotated[list[TaskType], Meta(max_length=1000)]
Capabilities = Annotated[dict[Name, Level], Meta(max_length=64)]


class Described(Struct, forbid_unknown_fields=True, kw_only=True):
    """An agent's description, with the same meaning as in its registration."""

    task_types: TaskTypes = []
    capabilities: Capabilities = {}
    labels: Labels = {}
    resources: Resources = {}


class PoolProblemBody(Described, forbid_unknown_fields=True, kw_only=True):
    """Reports why a pool cannot start agents. The other fields describe those agents, as in their registration.

    The report ends after `ttl_ms` or when the leader changes, so repeat it while the problem lasts.
    """

    message: Annotated[str, Meta(min_length=1, max_length=2000)]
    ttl_ms: Annotated[int, Meta(ge=1000, le=600_000)] = 60_000


class PoolProblemChanged(Struct):
    pool: str


class Demand(Struct):
    """The demand for agents of one description.

    `ready` counts the tasks that such an agent could start now, and `running` the matching tasks that are assigned or running.
    `total` is their sum, and `agents` is the number of such agents that could run them all at once. `predicted_ms` is the
    predicted run time of all ready tasks together. `task_types` has the ready tasks of the 100 largest types. `pool_agents` is
    only present with `pool`, and has the number of tasks on each live agent of that pool.
    """

    ready: int
    running: int
    total: int
    agents: int
    predicted_ms: int
    task_types: dict[str, int]
    pool_agents: dict[str, int] | UnsetType = UNSET


def _items(name: str, kind: Any, split: Callable[[list[str]], object], expected: str, description: str) -> query.Query:
    """Returns a parameter whose items are separated by commas. JSON is accepted too, for names that contain a comma."""

    def parse(text: str) -> Any:
        try:
            if text.lstrip().startswith(("[", "{")):
                return msgspec.json.decode(text, type=kind)
            return msgspec.convert(split([item.strip() for item in text.split(",") if item.strip()]), kind, strict=False)
        except ValueError, msgspec.DecodeError, RecursionError:
            raise ValueError(expected) from None

    return query.Query(name, parse, {"type": "string"}, f"{description} Separate the items by commas, or send JSON.")


def _pairs(items: list[str]) -> dict[str, str]:
    pairs = dict(item.split("=", 1) for item in items)
    if len(pairs) < len(items):
        raise ValueError("a name is repeated")
    return pairs


PARAMETERS: Final = (
    _items(
        "task_types", TaskTypes, list, "up to 1000 names of at most 50 characters, such as train,evaluate",
        "The task types that the agent accepts. Defaults to all types that the token allows.",
    ),
    _items(
        "capabilities", Capabilities, _pairs, "up to 64 different names with levels from 0 to 1, such as nlp=0.8,vision=1",
        "The agent's capabilities, as `name=level`.",
    ),
    _items(
        "labels", Labels, _pairs, "up to 64 different keys with their values, such as zone=eu,gpu=T4",
        "The agent's labels, as `key=value`.",
    ),
    _items(
        "resources", Resources, _pairs, "up to 64 different names with whole numbers, such as slots=4,gpu_milli=1000",
        "The agent's resources, as `name=amount`. `slots` defaults to 1.",
    ),
    query.text("pool", 255, "Count as running only the tasks on agents whose label `taskquorum.pool` has this value."),
    query.integer("above", 0, (1 << 62) - 1, "The wait ends when more tasks than this are ready. Defaults to 0."),
    query.WAIT_MS,
)  # fmt: skip
