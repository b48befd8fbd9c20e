"""`taskquorum serve`: one node, until SIGTERM.

Flags go before the environment, that before the file; what each setting means and which values are
refused is config.py's business.
"""

from __future__ import annotations

import gc
import os
from pathlib import Path
from typing import Annotated, Any

import typer


def serve(
    node_id: Annotated[str | None, typer.Option(help="This node's name in the cluster.")] = None,
    data_dir: Annotated[Path | None, typer.Option(help="Where its log and state are kept.")] = None,
    role: Annotated[str | None, typer.Option(help="voter, or observer: follows the cluster without voting.")] = None,
    http: Annotated[str | None, typer.Option(help="HOST:PORT of the HTTP API.")] = None,
    raft: Annotated[str | None, typer.Option(help="HOST:PORT for the other nodes.")] = None,
    cluster: Annotated[str | None, typer.Option(help="NODE=HOST:PORT[,…]: all nodes, for the first start.")] = None,
    snapshot_rate_mib: Annotated[int | None, typer.Option(help="MiB a second at which snapshots leave; default 32.")] = None,
    log_format: Annotated[str | None, typer.Option(help="text, or json: one object a line.")] = None,
    alert_webhook: Annotated[str | None, typer.Option(help="URL that receives alerts when they start and stop firing.")] = None,
    alert_secret: Annotated[str | None, typer.Option(help="Key that signs them; better in the environment.")] = None,
    otlp_endpoint: Annotated[str | None, typer.Option(help="URL of an OTLP/HTTP receiver that gets traces.")] = None,
    blob_bucket: Annotated[str | None, typer.Option(help="s3://BUCKET/PREFIX for blobs; default: the nodes' disks.")] = None,
    config: Annotated[Path | None, typer.Option(help="A TOML file with the same names.")] = None,
    insecure: Annotated[bool | None, typer.Option("--insecure", help="Allow other than loopback without access control.")] = None,
    admin_token_file: Annotated[
        Path | None, typer.Option(help="The first administrator's token: turns access control on.")
    ] = None,
    jwt_key: Annotated[Path | None, typer.Option(help="Public key (PEM) whose JWTs are taken as tokens.")] = None,
    tls_cert: Annotated[Path | None, typer.Option(help="Certificate (PEM) for HTTPS.")] = None,
    tls_key: Annotated[Path | None, typer.Option(help="Its key.")] = None,
    tls_ca: Annotated[
        Path | None, typer.Option(help="The cluster's own authority: nodes prove themselves to each other.")
    ] = None,
    small: Annotated[bool | None, typer.Option("--small", help="For few agents: saves 60 MB until there are more.")] = None,
    allow_skip_time: Annotated[
        bool | None, typer.Option("--allow-skip-time", help="For tests: an administrator may move cluster time forward.")
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print the ready line as JSON.")] = False,
    check: Annotated[
        bool, typer.Option("--check", help="Check the settings and files, print what counts, and start nothing.")
    ] = False,
) -> None:
    """Run one node. Prints one line when ready; SIGTERM hands over leadership, flushes and exits 0."""
    # Looking for garbage while modules are loaded takes a tenth of the start and finds none; `policy_thread` turns it on again.
    gc.disable()
    from taskquorum_server.config import load_config
    from taskquorum_server.main import serve as run

    options: dict[str, Any] = {
        "node_id": node_id,
        "data_dir": data_dir,
        "role": role,
        "http": http,
        "raft": raft,
        "cluster": cluster,
        "insecure": insecure,
        "snapshot_rate_mib": snapshot_rate_mib,
        "log_format": log_format,
        "alert_webhook": alert_webhook,
        "alert_secret": alert_secret,
        "otlp_endpoint": otlp_endpoint,
        "blob_bucket": blob_bucket,
        "small": small,
        "allow_skip_time": allow_skip_time,
        "json": json or None,
        "admin_token_file": admin_token_file,
        "jwt_key": jwt_key,
        "tls_cert": tls_cert,
        "tls_key": tls_key,
        "tls_ca": tls_ca,
    }
    flags = {name: str(value) for name, value in options.items() if value is not None}
    loaded = load_config(flags, os.environ, config)
    if check:
        from taskquorum.cli.output import print_fields, say
        from taskquorum_server.startup import check as check_files
        from taskquorum_server.startup import effective_settings

        for warning in check_files(loaded, os.environ):
            say(f"warning: {warning}")
        print_fields(effective_settings(loaded))
        return
    raise typer.Exit(run(loaded))


def register(app: typer.Typer) -> None:
    """Adds the command to the application."""
    app.command()(serve)


def alone(arguments: list[str]) -> None:
    """The command line `taskquorum serve`, whose other commands are not loaded."""
    app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)
    app.command()(serve)
    app(arguments, prog_name="taskquorum serve")
