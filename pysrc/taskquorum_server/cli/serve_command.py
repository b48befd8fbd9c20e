"""Declares the `taskquorum serve` command for typer. `serve.py` starts a node without typer where it can.

Flags override environment variables, which override the configuration file. `config.py` defines and validates the settings.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated, Any

import typer

from taskquorum_server.cli.node_process import prepare_process


def serve(
    node_id: Annotated[str | None, typer.Option(help="This node's name in the cluster.")] = None,
    data_dir: Annotated[Path | None, typer.Option(help="The directory for the node's log and state.")] = None,
    role: Annotated[
        str | None, typer.Option(help="The node's role: voter, or observer to follow the cluster without voting.")
    ] = None,
    http: Annotated[str | None, typer.Option(help="HOST:PORT on which to serve the HTTP API.")] = None,
    raft: Annotated[str | None, typer.Option(help="HOST:PORT on which to listen for the other nodes.")] = None,
    cluster: Annotated[
        str | None, typer.Option(help="All nodes of the cluster as NODE=HOST:PORT, separated by commas. Used at the first start.")
    ] = None,
    snapshot_rate_mib: Annotated[
        int | None, typer.Option(help="Rate limit for sending snapshots, in MiB per second. Default: 32.")
    ] = None,
    log_format: Annotated[str | None, typer.Option(help="Log format: text, or json for one object per line.")] = None,
    alert_webhook: Annotated[str | None, typer.Option(help="URL that receives alerts when they start and stop firing.")] = None,
    alert_secret: Annotated[
        str | None, typer.Option(help="Key for signing the alert webhook's requests. Prefer setting it in the environment.")
    ] = None,
    otlp_endpoint: Annotated[str | None, typer.Option(help="URL of an OTLP/HTTP endpoint to send traces to.")] = None,
    blob_bucket: Annotated[
        str | None, typer.Option(help="Store blobs in s3://BUCKET/PREFIX. Default: on the nodes' disks.")
    ] = None,
    config: Annotated[Path | None, typer.Option(help="A TOML file with settings, named like these options.")] = None,
    insecure: Annotated[
        bool | None, typer.Option("--insecure", help="Allow listening on a non-loopback address without access control.")
    ] = None,
    admin_token_file: Annotated[
        Path | None, typer.Option(help="A file with the first administrator's token. Enables access control.")
    ] = None,
    jwt_key: Annotated[
        Path | None, typer.Option(help="Public key (PEM) for verifying JWTs, which are then accepted as tokens.")
    ] = None,
    jwt_issuer: Annotated[
        list[str] | None, typer.Option(help="Accept only JWTs with this issuer (iss). Can be repeated.")
    ] = None,
    allowed_hosts: Annotated[
        list[str] | None, typer.Option(help="Additional host names and origins that browsers may use. An origin enables CORS.")
    ] = None,
    tls_cert: Annotated[Path | None, typer.Option(help="Certificate (PEM) for HTTPS.")] = None,
    tls_key: Annotated[Path | None, typer.Option(help="Private key (PEM) of the HTTPS certificate.")] = None,
    tls_ca: Annotated[
        Path | None, typer.Option(help="Certificate (PEM) of the cluster's CA, with which nodes authenticate each other.")
    ] = None,
    small: Annotated[
        bool | None, typer.Option("--small", help="Compile missing scheduler kernels only when the workload needs them.")
    ] = None,
    allow_skip_time: Annotated[
        bool | None,
        typer.Option("--allow-skip-time", help="Allow an administrator to move the cluster's clock forward. For tests only."),
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print the ready line as JSON.")] = False,
    check: Annotated[
        bool,
        typer.Option(
            "--check", help="Validate the settings and files, and print the effective settings without starting the node."
        ),
    ] = False,
) -> None:
    """Run one node of a cluster.

    The node prints one line when it is ready. On SIGTERM, it transfers leadership, flushes its data and exits with 0.
    """
    prepare_process()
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
        "jwt_issuer": ",".join(jwt_issuer) if jwt_issuer else None,
        "allowed_hosts": ",".join(allowed_hosts) if allowed_hosts else None,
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
    """Runs this command without loading the others."""
    app = typer.Typer(add_completion=False, pretty_exceptions_enable=False)
    app.command()(serve)
    app(arguments, prog_name="taskquorum serve")
