"""Generates the Python reference from the signatures and docstrings of all exported names, with griffe2md."""

import re
from collections.abc import Iterator
from typing import Any, Final

import griffe
import griffe2md
import mdformat

import taskquorum
import taskquorum.testing
from tools.docs import ROOT
from tools.docs.markdown import linked, table, wrapped

INTRODUCTION: Final = """# Python reference

This page describes every name that you can import from `taskquorum` and `taskquorum.testing`. For an introduction, read the
guides to [tasks](../guides/tasks.md), [agents](../guides/agents.md) and [steps](../guides/steps.md). Durations whose names end in
`_s` are in seconds, and those that end in `_ms` are in milliseconds.

Most programs need only the core of [`Client`](#client-core), [`Context`](#context-core) and [`Task`](#task-core).

Responses are dictionaries. Your type checker knows their keys from `taskquorum.responses`, whose types have the names and fields
of the [HTTP API's](api.md) schemas. Use them only in annotations: at run time, they are plain `Mapping`s. Log lines, documents,
the responses of `signal` and `submit_raw`, and `task[key]` are not typed.
"""
FIRST: Final = {
    "Clients": ("Client", "AsyncClient"),
    "Agents": ("Agent", "Context", "SyncContext", "step", "current", "current_or_none", "Retry", "OpenStep"),
    "Tasks and results": ("Task", "Dag", "TaskState", "Submitted", "Blob"),
}
"""The names that open the page, by heading. All other exported names follow in alphabetical order."""
SAME_METHODS: Final = {
    "AsyncClient": "It has the same methods as [`Client`](#client). Call them with `await`, `async for` or `async with`.",
    "SyncContext": "It has the same attributes and methods as [`Context`](#context).",
}
"""Classes that mirror another class, with the sentence that replaces the list of their members."""
CLIENT_TOPICS: Final = {
    "async_client": "Tasks, agents and events",
    "batches": "Many tasks at once",
    "steps": "Steps, retries and forks",
    "search": "Search and bulk actions",
    "reports": "Reports",
    "human_input": "Questions, signals and bids",
    "budgets": "Budgets and quotas",
    "sessions": "Sessions",
    "schedules": "Schedules",
    "blobs": "Blobs",
    "state": "Keys, leases and transactions",
    "lock_calls": "Locks",
    "demand": "Demand and pools",
    "task_types": "Published task types",
    "operations": "Administration",
}
"""Groups the client's methods by the module that defines them for `AsyncClient`."""
CORE: Final = {
    "Client": {
        "submit", "submit_many", "get", "wait", "follow", "cancel", "retry", "search", "steps", "cost", "inbox", "give_input",
        "signal", "put_budget", "budget", "put_quota", "session", "session_items", "put_schedule", "close",
    },
    "Context": {
        "task_id", "attempt", "session", "step", "effect", "ask", "wait_for_signal", "sleep", "call", "gather", "now", "uuid",
        "random", "emit", "log", "add_cost",
    },
    "Task": {"task_type", "data", "id", "max_cost", "budget", "session", "retry", "run_ms", "priority", "labels"},
}  # fmt: skip
"""The members that most programs need. They come first, and the others are marked as advanced."""
FOR_ADAPTERS: Final = {
    "Context": {
        "budget_units", "currency", "enforce_budget", "is_on_event_loop", "note_model", "note_retry", "state_log",
        "step_identity", "step_position", "warn_of_lost_state", "watching",
    },
}  # fmt: skip
CREATED_BY_SDK: Final = {
    "Call", "Context", "Counts", "Lock", "OpenStep", "OutputChunk", "Page", "Submitted", "SyncContext", "SyncTransaction",
    "TaskState", "Transaction", "Value", "WatchEvent",
}  # fmt: skip
"""Classes that programs receive but never create. Their constructors are not shown."""
INTERNAL: Final = re.compile(r"\(the (?:agent|client) (?:reads|calls) this\)")
"""Marks the docstring of a member that programs should not use."""
UNMARKED_INTERNAL: Final = {"from_wire", "is_from_node", "submit_raw", "to_wire", "validate"}
OPTIONS: Final[Any] = {
    **griffe2md.default_config,
    "filters": ["!."],
    "show_bases": False,
    "show_object_full_path": False,
    "show_root_full_path": False,
    "show_root_members_full_path": False,
    "show_signature_annotations": True,
    "summary": False,
}
_TEMPLATES: Final = griffe2md.prepare_env()
"""`griffe2md.render_object_docs` would compile these templates again for every name."""


def _render(item: Any, **options: Any) -> str:
    """Returns the signature and the docstring of a class or function, without a heading and without members."""
    template = _TEMPLATES.get_template(f"{item.kind.value}.md.jinja")
    text = mdformat.text(template.render(**griffe2md.prepare_context(item, OPTIONS | options)))
    # It writes a type parameter with its owner, as `[step[F]](#...)`.
    text = re.sub(r"\[\w+\\?\[(\w+)\\?\]\]\(#[^)]*\)", r"\1", text)
    # griffe2md links every type name to an anchor on this page, although most types are not described here.
    text = re.sub(r"\[([^\[\]]+)\]\(#[^)]*\)", r"\1", text.partition("\n")[2])
    text = re.sub(r"<code>(.*?)</code>", lambda code: "`" + code[1].replace("\\", "") + "`", text)
    text = re.sub(r"(?s)<details[^>]*>\s*<summary>(.*?)</summary>(.*?)\s*</details>", r"**\1:**\2", text)
    return linked(text.replace("**Parameters:**", "**Arguments:**")).strip()


def _docstring(member: Any) -> str:
    return str(member.docstring.value) if member.docstring else ""


def _members(item: Any) -> dict[str, Any]:
    """Returns the attributes and methods of a class that programs may use, including inherited ones."""
    return {
        name: member
        for name, member in item.all_members.items()
        if not name.startswith("_") and name not in UNMARKED_INTERNAL and not INTERNAL.search(_docstring(member))
    }


def _attributes(item: Any, members: dict[str, Any]) -> Iterator[str]:
    """Yields a table of the fields, properties and documented instance attributes of a class."""
    rows = [
        (f"`{name}`", f"`{member.annotation}`" if member.annotation else "", linked(_docstring(member)))
        for name, member in members.items()
        if member.is_attribute and (member.docstring or "property" in member.labels or "dataclass" in item.labels)
    ]
    if any(row[2] for row in rows):
        yield table(("Attribute", "Type", "Description"), rows)
    elif rows:
        yield table(("Attribute", "Type"), [row[:2] for row in rows])


def _methods(item: Any, members: dict[str, Any], heading: str = "####") -> Iterator[str]:
    """Yields a section for each method of a class, after an index if there are many."""
    methods = {name: member for name, member in members.items() if member.is_function}
    topics = {"Methods": list(methods)}
    if item.name == "Client" and methods.keys().isdisjoint(CORE["Client"]):
        modules = {name: getattr(taskquorum.AsyncClient, name).__module__.rpartition(".")[2] for name in methods}
        topics = {title: [] for title in CLIENT_TOPICS.values()}
        for name, module in modules.items():
            topics[CLIENT_TOPICS.get(module, CLIENT_TOPICS["async_client"])].append(name)
    if len(methods) > 8:
        for title, names in topics.items():
            yield wrapped(f"**{title}:** " + ", ".join(f"[`{name}`](#{item.name.lower()}{name})" for name in names))
    for names in topics.values():
        for name in names:
            yield f"{heading} `{item.name}.{name}`"
            yield _render(methods[name])


def _tiers(item: Any) -> dict[str, dict[str, Any]]:
    members = _members(item)
    core = CORE[item.name]
    for_adapters = FOR_ADAPTERS.get(item.name, set())
    if unknown := (core | for_adapters) - members.keys():
        raise ValueError(f"{item.name} has no member {min(unknown)}. Remove it from CORE or FOR_ADAPTERS")
    tiers = {"core": core, "advanced": members.keys() - core - for_adapters, "for adapter authors": for_adapters}
    return {title: {name: member for name, member in members.items() if name in names} for title, names in tiers.items()}


def _section(item: Any) -> Iterator[str]:
    """Yields the paragraphs that describe one exported name."""
    yield f"### `{item.name}`"
    yield _render(item, merge_init_into_class=item.name not in CREATED_BY_SDK, show_bases=_is_exception(item))
    if item.name in SAME_METHODS:
        yield SAME_METHODS[item.name]
    elif item.name in CORE:
        for title, members in _tiers(item).items():
            if members:
                yield f"#### {item.name}: {title}"
                yield from _attributes(item, members)
                yield from _methods(item, members, "#####")
    elif item.is_class:
        if item.name != "Agent":  # Its attributes are internal, and are set through the constructor and `task`.
            yield from _attributes(item, _members(item))
        yield from _methods(item, _members(item))


def _is_exception(item: Any) -> bool:
    value = getattr(taskquorum, item.name, None) or getattr(taskquorum.testing, item.name)
    return isinstance(value, type) and issubclass(value, BaseException)


def page() -> str:
    package = griffe.load("taskquorum", search_paths=[ROOT / "pysrc"], docstring_parser="google", resolve_aliases=True)
    others = sorted(set(taskquorum.__all__) - {"__version__", *(name for names in FIRST.values() for name in names)})
    exceptions = [name for name in others if _is_exception(package[name])]
    sections = {
        **FIRST,
        "Other classes": [name for name in others if name not in exceptions],
        "Exceptions": exceptions,
        "Testing": [f"testing.{name}" for name in taskquorum.testing.__all__],
    }
    parts = [INTRODUCTION.rstrip("\n")]
    for heading, names in sections.items():
        parts.append(f"## {heading}")
        for name in names:
            parts += _section(package[name])
    return "\n\n".join(parts) + "\n"
