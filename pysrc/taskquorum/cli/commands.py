"""Builds the typer application, and imports only the commands that it needs."""

from __future__ import annotations

from importlib import import_module
from typing import Final

import typer

from taskquorum.cli import root
from taskquorum.common.release import SERVER_COMMANDS, has_server

_SOURCES: Final = {
    "agent": "agent exec",
    "pool": "pool",
    "demand": "demand types",
    "mcp": "mcp",
    "submit": "submit",
    "tasks": "get explain watch cancel delete reschedule logs list",
    "steps": "steps",
    "replay": "retry fork replay history",
    "rerun": "rerun",
    "usage": "usage",
    "follow": "follow",
    "graphs": "import",
    "human_input": "inbox approve deny input signal",
    "cluster.app": "cluster",
    "agents.app": "agents",
    "sessions.app": "session",
    "kv": "txn kv",
    "blobs.app": "blob",
    "lock.app": "lock",
    "conflicts.app": "conflicts",
    "documents.settings": "settings",
    "documents.tenants": "tenant",
    "documents.pauses": "pause",
    "documents.templates": "template",
    "documents.schedules": "schedule",
    "budgets.budgets": "budget",
    "budgets.quotas": "quota",
    "tokens.tokens": "token",
}
"""The commands that each module registers, and the name of each group."""


def application_for(name: str) -> typer.Typer:
    """Returns the application with only the command or group `name`, or the whole application if there is no such command."""
    app = typer.Typer(
        name="taskquorum",
        help="Run tasks for AI agents, and resume them from their recorded steps when a process or a machine fails.",
        cls=root.RootCommand,
        no_args_is_help=True,
        add_completion=False,
        pretty_exceptions_enable=False,
    )
    own = {source: names for source, names in _SOURCES.items() if name in names.split()}
    is_single = bool(own) or name in SERVER_COMMANDS
    if has_server() and not own:
        import_module("taskquorum_server.cli").register(app)
    for source, names in (own if is_single else _SOURCES).items():
        module_name, _, group = source.partition(".")
        module = import_module(f"taskquorum.cli.{module_name}")
        if group:
            app.add_typer(getattr(module, group), name=names)
        else:
            module.register(app)
    app.callback()(root.options)
    if is_single:  # Typer builds the parser of every command before it runs one.
        app.registered_groups = [one for one in app.registered_groups if one.name == name]
        app.registered_commands = [
            one for one in app.registered_commands if (one.name or getattr(one.callback, "__name__", "")) == name
        ]
    return app
