"""Reads a tenant's task types from this node's state. The functions use only the native node, so any thread may call them.

A publication is stored as a document of the kind `template`, which the state machine keeps without parsing it. It is filed under
a tenant name that starts with NUL. No request can name such a tenant, so publications and templates never meet.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, Raw, Struct

from taskquorum.common.protocol import LIST_LIMIT_MAX
from taskquorum_server._native import StateReader
from taskquorum_server.auth.access import ALL_TENANTS
from taskquorum_server.features.task_types.schema import Publication, TaskTypeList, TaskTypeShown

DOCUMENT_KIND: Final = "template"
PUBLISHED_MAX: Final = 256
"""Maximum number of types that are published for one tenant, and also of those published for all tenants."""
UNPUBLISHED_MAX: Final = 1_000
"""Maximum number of types in a list that are only known from live agents."""
PAGES_MAX: Final = 10
"""Maximum number of pages of agents or publications that one list reads."""


class Stored(Struct):
    """A publication whose schemas are still JSON. Decoding those of a whole list would take seconds."""

    name: str
    description: str = ""
    input_schema: Raw = Raw(b"null")
    output_schema: Raw = Raw(b"null")

    def publication(self) -> Publication:
        return Publication(self.description, msgspec.json.decode(self.input_schema), msgspec.json.decode(self.output_schema))


class _Agent(Struct):
    task_types: list[str] = []
    capabilities: dict[str, float] = {}


class Durations(NamedTuple):
    p50_ms: float
    p90_ms: float


class _History(Struct):
    runs: list[tuple[int, int]] = []
    mean_cost: dict[str, int] = {}

    def durations(self) -> Durations | None:
        runs_ms = sorted(run_us / 1000 for run_us, _ in self.runs)
        return Durations(runs_ms[(len(runs_ms) - 1) // 2], runs_ms[(len(runs_ms) * 9 - 1) // 10]) if runs_ms else None


_stored: Final = msgspec.json.Decoder(Stored).decode
_stored_list: Final = msgspec.json.Decoder(list[Stored]).decode
_agents: Final = msgspec.json.Decoder(list[_Agent]).decode
_histories: Final = msgspec.json.Decoder(list[_History]).decode


def filed_under(tenant: str) -> str:
    """Returns the tenant name under which a tenant's publications are stored. Hashing keeps it within the limit on names."""
    return "\0task-types/" + hashlib.sha256(tenant.encode()).hexdigest()[:32]


def stored_publication(native: StateReader, tenant: str, name: str) -> tuple[int, Publication | None]:
    """Returns the revision, and the type's publication for exactly this tenant or for `ALL_TENANTS`."""
    revision, text, _ = native.document(DOCUMENT_KIND, filed_under(tenant), name)
    return revision, None if text is None else _stored(text).publication()


def published_count(native: StateReader, tenant: str) -> int:
    query = {"kind": DOCUMENT_KIND, "tenant": filed_under(tenant), "limit": 1, "count": True}
    return native.documents(msgspec.json.encode(query))[3] or 0


def published_type(native: StateReader, tenant: str, name: str) -> Publication | None:
    """Returns the tenant's own publication of a type, or else the one for all tenants."""
    return stored_publication(native, tenant, name)[1] or stored_publication(native, ALL_TENANTS, name)[1]


def published_types(native: StateReader, tenant: str) -> dict[str, Stored]:
    """Returns all publications that a tenant sees, sorted by name."""
    found: dict[str, Stored] = {}
    for owner in (ALL_TENANTS, tenant):
        pages, _ = _pages(native.documents, {"kind": DOCUMENT_KIND, "tenant": filed_under(owner)})
        found |= {stored.name: stored for page in pages for stored in _stored_list(page)}
    return dict(sorted(found.items()))


def list_task_types(native: StateReader, tenant: str, only: str | None = None, *, with_costs: bool = False) -> TaskTypeList:
    """Returns the types that are published for a tenant or that its live agents accept by name, or just the type `only`."""
    pages, is_complete = _pages(native.agents, {"status": "up", "types_for": tenant})
    agents = [agent for page in pages for agent in _agents(page)]
    accepting = Counter(name for agent in agents for name in agent.task_types if only in (None, name))
    published: Mapping[str, Stored | Publication]
    if only is None:
        published = published_types(native, tenant)
    else:
        published = {only: found} if (found := published_type(native, tenant, only)) else {}
    unpublished = [name for name, _ in accepting.most_common() if name not in published]
    names = sorted([*published, *unpublished[:UNPUBLISHED_MAX]])
    any_type = sum(not agent.task_types for agent in agents)
    levels = _highest_levels(agents, names)
    histories = _histories_of(native, tenant, names)
    items = []
    for name in names:
        publication: Any = published.get(name) or Publication()  # A schema that is still JSON is encoded as it is.
        usual = histories[name].durations()
        items.append(
            TaskTypeShown(
                name=name,
                published=name in published,
                description=publication.description,
                input_schema=publication.input_schema,
                output_schema=publication.output_schema,
                agents=accepting[name] + any_type,
                p50_ms=None if usual is None else usual.p50_ms,
                p90_ms=None if usual is None else usual.p90_ms,
                capabilities=levels[name],
                mean_cost=histories[name].mean_cost if with_costs else UNSET,
            )
        )
    return TaskTypeList(items, any_type, is_complete and len(unpublished) <= UNPUBLISHED_MAX)


def usual_durations(native: StateReader, tenant: str, task_types: Sequence[str]) -> dict[str, Durations]:
    """Returns the durations of the tenant's latest completed tasks, for each of the types that has any."""
    histories = _histories_of(native, tenant, task_types)
    return {name: usual for name, history in histories.items() if (usual := history.durations())}


def _histories_of(native: StateReader, tenant: str, task_types: Sequence[str]) -> dict[str, _History]:
    if not task_types:
        return {}
    _, text = native.outlook(tenant, msgspec.json.encode([(name, {}) for name in task_types]))
    return dict(zip(task_types, _histories(text), strict=True))


def _highest_levels(agents: Sequence[_Agent], task_types: Sequence[str]) -> dict[str, dict[str, float]]:
    """Returns, for each type, the highest level of each capability among the agents that accept it."""
    of_any_type: dict[str, float] = {}
    for agent in agents:
        if not agent.task_types:
            _raise_levels(of_any_type, agent.capabilities)
    highest = {name: dict(of_any_type) for name in task_types}
    for agent in agents:
        for name in highest.keys() & agent.task_types:
            _raise_levels(highest[name], agent.capabilities)
    return highest


def _raise_levels(highest: dict[str, float], levels: Mapping[str, float]) -> None:
    for name, level in levels.items():
        highest[name] = max(level, highest.get(name, 0))


def _pages(read: Callable[[bytes], tuple[int, bytes, str | None, int | None]], query: dict[str, Any]) -> tuple[list[bytes], bool]:
    """Returns the pages of a native list, and whether they are all of them."""
    pages = []
    query = {**query, "limit": LIST_LIMIT_MAX}
    for _ in range(PAGES_MAX):
        _, items, query["cursor"], _ = read(msgspec.json.encode(query))
        pages.append(items)
        if query["cursor"] is None:
            return pages, True
    return pages, False
