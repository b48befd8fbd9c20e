"""The commands that need the server package. `taskquorum.cli` adds them if it is installed."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import typer


def register(app: typer.Typer) -> None:
    """Adds the server's commands to the application."""
    from taskquorum_server.cli import backup, certificates, dev, inspect, mirror, serve

    serve.register(app)
    dev.register(app)
    inspect.register(app)
    backup.register(app)
    mirror.register(app)
    app.add_typer(certificates.certs, name="certs")
