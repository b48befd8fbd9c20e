"""Describes the public interface of the installed version as JSON: `python -m tests.compatibility.interface > COMMIT.json`.

The description lists Python names with their parameters, commands with their options, routes with their fields, node settings and
metrics. test_interface.py checks that the current version still supports everything in each recorded description.
"""

from __future__ import annotations

import annotationlib
import ast
import enum
import inspect
import itertools
import json
import textwrap
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import typer
from prometheus_client.parser import text_string_to_metric_families

import taskquorum
import taskquorum.testing
from taskquorum.cli.application import app
from taskquorum_server.http.openapi import document
from taskquorum_server.routes import ROUTES
from taskquorum_server.settings import config
from tests.support.cluster import Cluster, Node
from tests.support.compact_json import compact_json
from tests.support.fleet import agent_in_thread

DEPTH_MAX = 8
INTERNAL_MARKS = ("(the agent calls this)", "(the agent reads this)", "(the attempt calls this)")
"""A member whose docstring contains one of these phrases is internal, and is left out of the description."""
INTERNAL_ATTRIBUTES = {"TaskEnvironment": {"root", "store", "histories", "settled_cost"}}
"""Attributes that were never documented and that only the SDK itself used."""


def _exported() -> dict[str, Any]:
    """Returns the exported objects by their names, relative to the package `taskquorum`."""
    modules = {"": taskquorum, "testing.": taskquorum.testing}
    return {prefix + name: getattr(module, name) for prefix, module in modules.items() for name in module.__all__}


def classes() -> dict[str, Any]:
    """Returns the public members of each exported class, with the parameters of those that can be called."""
    return {name: _members(value) for name, value in _exported().items() if inspect.isclass(value)}


def functions() -> dict[str, Any]:
    """Returns the parameters of each exported function. An exported constant has None instead."""
    return {
        name: _parameters(value) if callable(value) else None for name, value in _exported().items() if not inspect.isclass(value)
    }


def _members(kind: type) -> dict[str, Any]:
    members: dict[str, Any] = {}
    for base in kind.__mro__:
        members |= dict.fromkeys(annotationlib.get_annotations(base, format=annotationlib.Format.FORWARDREF))
        members |= dict.fromkeys(_instance_attributes(base))
    for name, found in inspect.getmembers(kind):
        if _is_internal(getattr(found, "__doc__", None)):
            members.pop(name, None)
        elif name not in members and not _inherited_from_builtin(kind, name):
            members[name] = _parameters(found) if callable(found) else None
    internal = INTERNAL_ATTRIBUTES.get(kind.__name__, ())
    public = {name: parameters for name, parameters in members.items() if not name.startswith("_") and name not in internal}
    return public | {"__init__": _parameters(kind.__init__)}


def _is_internal(docstring: object) -> bool:
    return isinstance(docstring, str) and any(mark in " ".join(docstring.split()) for mark in INTERNAL_MARKS)


def _instance_attributes(kind: type) -> Iterator[str]:
    """Yields the attributes that the constructor assigns. Only the source shows them and their docstrings."""
    constructor = vars(kind).get("__init__")
    if not inspect.isfunction(constructor) or not constructor.__code__.co_filename.endswith(".py"):
        return
    if not kind.__module__.startswith("taskquorum"):
        return
    (function,) = ast.parse(textwrap.dedent(inspect.getsource(constructor))).body
    for statement, following in itertools.pairwise([*function.body, None]):
        if isinstance(following, ast.Expr) and _is_internal(getattr(following.value, "value", None)):
            continue
        for node in ast.walk(statement):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self":
                yield node.attr


def _inherited_from_builtin(kind: type, member: str) -> bool:
    owner = next((base for base in kind.__mro__ if member in vars(base)), kind)
    return owner.__module__ == "builtins"


def _parameters(function: Any) -> list[list[Any]] | None:
    """Returns `[name, kind, has a default]` for each parameter except `self`, or None if there is no signature."""
    try:
        found = list(inspect.signature(function).parameters.values())
    except TypeError, ValueError:
        return None
    return [[p.name, p.kind.name, p.default is not p.empty] for p in found if p.name != "self"]


def commands() -> dict[str, list[str]]:
    """Returns the arguments and all spellings of the options of each command, by command path such as `cluster drain`."""
    return dict(_commands(typer.main.get_command(app), ""))


def _commands(command: Any, path: str) -> Iterator[tuple[str, list[str]]]:
    names = [name for option in command.params for name in (*option.opts, *option.secondary_opts)]
    yield path, sorted(names)
    # Recent versions of typer bundle their own copy of click, so an `isinstance` check for `click.Group` would miss every group.
    for name, inner in getattr(command, "commands", {}).items():
        yield from _commands(inner, f"{path} {name}".strip())


def routes() -> dict[str, Any]:
    """Returns the parameters, request fields and response fields of each route, by `METHOD /path`."""
    api = document(ROUTES, "")
    schemas = api["components"]["schemas"]
    shown: dict[str, Any] = {}
    for path, methods in api["paths"].items():
        for method, operation in methods.items():
            body = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
            answers = {}
            for status, answer in operation["responses"].items():
                [(kind, content)] = answer["content"].items()
                answers[status] = [kind, sorted(set(_fields(content["schema"], schemas)))]
            shown[f"{method.upper()} {path}"] = {
                "parameters": sorted(f"{item['in']} {item['name']}" for item in operation.get("parameters", ())),
                "body": None if body is None else sorted(set(_fields(body, schemas))),
                "answers": answers,
            }
    return shown


def _fields(schema: Any, schemas: Mapping[str, Any], path: str = "", depth: int = 0) -> Iterator[str]:
    """Yields the path of every field in a schema, such as `requirements.labels` or `items[].id`."""
    if not isinstance(schema, dict) or depth > DEPTH_MAX:
        return
    if "$ref" in schema:
        yield from _fields(schemas[schema["$ref"].rpartition("/")[2]], schemas, path, depth + 1)
    for inner in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
        yield from _fields(inner, schemas, path, depth)
    for name, inner in schema.get("properties", {}).items():
        yield f"{path}{name}"
        yield from _fields(inner, schemas, f"{path}{name}.", depth + 1)
    if "items" in schema:
        yield from _fields(schema["items"], schemas, f"{path.rstrip('.')}[].", depth + 1)


def settings() -> list[str]:
    """Returns the names of a node's settings, which are shared by flags, environment variables and the configuration file."""
    return sorted(config.SETTINGS)


@contextmanager
def node_that_has_worked() -> Iterator[Node]:
    """Starts a node and runs a task on it, because the scheduler's metrics appear only after its first decision."""
    with Cluster(1) as cluster, taskquorum.Client(cluster.servers) as client:
        agent = taskquorum.Agent(cluster.servers, drain_grace_s=0)
        agent.add("nothing", lambda ctx, data: None)
        with agent_in_thread(agent):
            client.submit(taskquorum.Task("nothing"), wait=True, timeout_s=60)
            yield cluster.leader()


def metrics(node: Node) -> dict[str, list[str]]:
    """Returns the type of each of the node's own metrics, followed by the names of its labels."""
    families = text_string_to_metric_families(node.call("GET", "/metrics").raw.decode())
    return {
        family.name: [family.type, *sorted({label for sample in family.samples for label in sample.labels})]
        for family in families
        if family.name.startswith("taskquorum_")
    }


def describe() -> dict[str, Any]:
    """Returns every part of the description that needs no running node."""
    return {"python": classes(), "functions": functions(), "commands": commands(), "routes": routes(), "settings": settings()}


def main() -> None:
    with node_that_has_worked() as node:
        description = describe() | {"metrics": metrics(node)}
    text = json.dumps(description, default=lambda value: value.name if isinstance(value, enum.Enum) else str(value))
    print(compact_json(json.loads(text), depth=2))


if __name__ == "__main__":
    main()
