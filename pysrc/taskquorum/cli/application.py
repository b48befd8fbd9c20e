"""Assembles all commands into one typer application.

The commands that need the server are defined in `taskquorum_server.cli`, and are added only if that package is installed.
"""

from __future__ import annotations

import copy
from importlib import import_module

import typer

from taskquorum.cli import (
    agent,
    agents,
    blobs,
    budgets,
    cluster,
    conflicts,
    demand,
    documents,
    follow,
    graphs,
    human_input,
    kv,
    lock,
    mcp,
    pool,
    replay,
    root,
    steps,
    submit,
    tasks,
    tokens,
    usage,
)
from taskquorum.common.release import has_server

app = typer.Typer(
    name="taskquorum",
    help="Run tasks for AI agents, and resume them from their recorded steps when a process or a machine fails.",
    cls=root.RootCommand,
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)
if has_server():
    import_module("taskquorum_server.cli").register(app)
agent.register(app)
pool.register(app)
demand.register(app)
mcp.register(app)
submit.register(app)
tasks.register(app)
steps.register(app)
replay.register(app)
usage.register(app)
follow.register(app)
graphs.register(app)
human_input.register(app)
app.add_typer(cluster.app, name="cluster")
app.add_typer(agents.app, name="agents")
kv.register(app)
app.add_typer(blobs.app, name="blob")
app.add_typer(lock.app, name="lock")
app.add_typer(conflicts.app, name="conflicts")
app.add_typer(documents.settings, name="settings")
app.add_typer(documents.tenants, name="tenant")
app.add_typer(documents.pauses, name="pause")
app.add_typer(documents.templates, name="template")
app.add_typer(documents.schedules, name="schedule")
app.add_typer(budgets.budgets, name="budget")
app.add_typer(budgets.quotas, name="quota")
app.add_typer(tokens.tokens, name="token")
app.callback()(root.options)


def application_for(name: str) -> typer.Typer:
    """Returns the application with only the command or group `name`, or the whole application if there is no such command.

    Typer builds the parser of every command before it runs one, which takes longer than most commands do.
    """
    single = copy.copy(app)
    single.registered_groups = [group for group in app.registered_groups if group.name == name]
    single.registered_commands = [
        command for command in app.registered_commands if (command.name or getattr(command.callback, "__name__", None)) == name
    ]
    return single if single.registered_groups or single.registered_commands else app
