"""Commands that need the server: `taskquorum.cli` adds them where it is installed."""

from __future__ import annotations

import typer


def register(app: typer.Typer) -> None:
    """Adds all of them to the application."""
    from taskquorum_server.cli import backup, certificates, dev, inspect, mirror, serve

    serve.register(app)
    dev.register(app)
    inspect.register(app)
    backup.register(app)
    mirror.register(app)
    app.add_typer(certificates.certs, name="certs")
