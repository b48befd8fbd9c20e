"""What programs can name of the installed version, as plain data: `python -m tests.compatibility.interface > COMMIT.json`.

Python names with their parameters, commands with their options, routes with every field that they take and answer, settings of a
node. Each list is a promise of the version that it was made with; test_interface.py compares today's with it.
"""

from __future__ import annotations

import enum
import inspect
import json
import sys
from collections.abc import Iterator, Mapping
from typing import Any

import click
import typer

import taskquorum
from taskquorum.cli.application import app
from taskquorum_server import config
from taskquorum_server.http.openapi import document
from taskquorum_server.routes import ROUTES

DEPTH_MAX = 8
FOR_AGENT = "(the agent calls this)"
"""In the docstring of what is public for the sake of another module alone."""


def python_names() -> dict[str, Any]:
    """Exported name → its parameters, or for a class its public members and their parameters."""
    shown: dict[str, Any] = {}
    for name in taskquorum.__all__:
        value = getattr(taskquorum, name)
        if not inspect.isclass(value):
            continue
        members = {"__init__": _parameters(value.__init__)}
        for member, found in inspect.getmembers(value):
            offered = not member.startswith("_") and FOR_AGENT not in (getattr(found, "__doc__", None) or "")
            if offered and not _inherited_from_builtin(value, member):
                members[member] = _parameters(found) if callable(found) else None
        for base in value.__mro__:
            members |= {member: None for member in vars(base).get("__annotations__", ()) if not member.startswith("_")}
        shown[name] = members
    return shown


def _inherited_from_builtin(kind: type, member: str) -> bool:
    owner = next((base for base in kind.__mro__ if member in vars(base)), kind)
    return owner.__module__ == "builtins"


def _parameters(function: Any) -> list[list[Any]] | None:
    """`[name, how it is passed, whether it may be left out]`, without `self`."""
    try:
        found = list(inspect.signature(function).parameters.values())
    except (TypeError, ValueError):
        return None
    return [[p.name, p.kind.name, p.default is not p.empty] for p in found if p.name != "self"]


def commands() -> dict[str, list[str]]:
    """`group command` → its options (every spelling) and arguments."""
    return dict(_commands(typer.main.get_command(app), ""))


def _commands(command: click.Command, path: str) -> Iterator[tuple[str, list[str]]]:
    names = [name for option in command.params for name in (*option.opts, *option.secondary_opts)]
    yield path, sorted(names)
    if isinstance(command, click.Group):
        for name, inner in command.commands.items():
            yield from _commands(inner, f"{path} {name}".strip())


def routes() -> dict[str, Any]:
    """`METHOD /path` → parameters, fields of the body, fields of the answers."""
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
    """Every field that can stand there, by its way from the top: `requirements.labels`, `items[].id`."""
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
    """Names of a node's settings, the same on the command line, in the environment and in the file."""
    return sorted(config.SETTINGS)


def describe() -> dict[str, Any]:
    return {"python": python_names(), "commands": commands(), "routes": routes(), "settings": settings()}


def main() -> None:
    json.dump(
        describe(),
        sys.stdout,
        indent=1,
        sort_keys=True,
        default=lambda value: value.name if isinstance(value, enum.Enum) else str(value),
    )
    print()


if __name__ == "__main__":
    main()
