"""The typer application with all commands. Those that need the server are included only if its package is installed."""

from taskquorum.cli.commands import application_for

app = application_for("")
