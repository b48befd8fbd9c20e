"""Starts the process of `taskquorum serve` with as few imports as possible.

typer would stay in a node's memory and slow its start, so it gets only the command lines that argparse rejects. Flags override
environment variables, which override the configuration file. `config.py` defines and validates the settings.
"""

import argparse
import os
import sys
from pathlib import Path
from typing import Any, Final, NoReturn

from taskquorum.cli.option_table import Option, add_options, for_typer
from taskquorum_server.cli.node_process import prepare_process

OPTIONS: Final = (
    Option("--node-id", str, "This node's name in the cluster."),
    Option("--data-dir", Path, "The directory for the node's log and state."),
    Option("--role", str, "The node's role: voter, or observer to follow the cluster without voting."),
    Option("--http", str, "HOST:PORT on which to serve the HTTP API."),
    Option("--raft", str, "HOST:PORT on which to listen for the other nodes."),
    Option("--cluster", str, "All nodes of the cluster as NODE=HOST:PORT, separated by commas."),
    Option("--snapshot-rate-mib", int, "Rate limit for sending snapshots, in MiB per second. Default: 32."),
    Option("--streams-max", int, "Maximum number of open output streams. Default: 20000."),
    Option("--tenant-streams-max", int, "Maximum number of open output streams of one tenant. Default: 10000."),
    Option("--memory-bytes", int, "Memory that the node may use. Default: the container's limit, or the machine's memory."),
    Option("--log-format", str, "Log format: text, or json for one object per line."),
    Option("--alert-webhook", str, "URL that receives alerts when they start and stop firing."),
    Option("--alert-secret", str, "Key for signing the alert webhook's requests. Prefer setting it in the environment."),
    Option("--otlp-endpoint", str, "URL of an OTLP/HTTP endpoint to send traces to."),
    Option("--blob-bucket", str, "Store blobs in s3://BUCKET/PREFIX. Default: on the nodes' disks."),
    Option("--config", Path, "A TOML file with settings, named like these options."),
    Option("--insecure", bool, "Allow listening on a non-loopback address without access control."),
    Option("--admin-token-file", Path, "A file with the first administrator's token. Enables access control."),
    Option("--peer-secret-file", Path, "A file with the secret by which nodes with access control recognize each other."),
    Option("--jwt-key", Path, "Public key (PEM) for verifying JWTs, which are then accepted as tokens."),
    Option("--jwt-issuer", list[str], "The issuer (iss) of those JWTs. Can be repeated."),
    Option("--oidc-issuer", str, "URL of the OpenID Connect provider through which people sign in. Enables access control."),
    Option("--oidc-client-id", str, "The cluster's client id at that provider."),
    Option("--oidc-client-secret-file", Path, "A file with the client's secret."),
    Option("--oidc-redirect-url", str, "The dashboard's address, to which the provider sends people back."),
    Option("--oidc-scopes", str, "The scopes to request from the provider. Default: openid email profile."),
    Option("--oidc-name-claim", str, "The claim that names a person. Default: email."),
    Option("--oidc-roles-claim", str, "The claim that lists a person's roles. Default: groups."),
    Option("--oidc-roles", str, "The scopes and the tenant of each role, as a JSON object."),
    Option("--allowed-hosts", list[str], "Additional host names and origins that browsers may use. An origin enables CORS."),
    Option("--tls-cert", Path, "Certificate (PEM) for HTTPS."),
    Option("--tls-key", Path, "Private key (PEM) of the HTTPS certificate."),
    Option("--tls-ca", Path, "Certificate (PEM) of the cluster's CA, with which nodes authenticate each other."),
    Option("--small", bool, "Compile missing scheduler kernels only when the workload needs them."),
    Option("--allow-skip-time", bool, "Allow an administrator to move the cluster's clock forward. For tests only."),
    Option("--json", bool, "Print the ready line as JSON.", False),
    Option(
        "--check", bool, "Validate the settings and files, and print the effective settings without starting the node.", False
    ),
)


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise ValueError(message)


def alone(arguments: list[str]) -> None:
    """Runs `taskquorum serve` without loading the other commands, and exits."""
    add_options(parser := _Parser(add_help=False, allow_abbrev=False), OPTIONS)
    try:
        given = vars(parser.parse_args(arguments))
    except ValueError:
        given = None
    if given is None:
        with_typer(arguments)
    else:
        serve(**given)


def with_typer(arguments: list[str]) -> None:
    import typer

    register(app := typer.Typer(add_completion=False, pretty_exceptions_enable=False))
    app(arguments, prog_name="taskquorum serve")


def register(app: Any) -> None:
    """Adds the command to a typer application."""
    app.command()(for_typer(OPTIONS)(serve))


def serve(**given: Any) -> NoReturn:
    """Run one node of a cluster.

    The node prints one line when it is ready. On SIGTERM, it transfers leadership, flushes its data and exits with 0.
    """
    prepare_process()
    from taskquorum_server import main
    from taskquorum_server.settings.config import load_config

    file = given.pop("config")
    only_checks = given.pop("check")
    flags = {
        name: ",".join(one) if isinstance(one, list) else str(one)
        for name, one in given.items()
        if one not in (None, []) and one is not False
    }
    loaded = load_config(flags, os.environ, file)
    if not only_checks:
        sys.exit(main.serve(loaded))
    from taskquorum.cli.output import print_fields, say
    from taskquorum_server.settings.startup import check, effective_settings

    for warning in check(loaded, os.environ):
        say(f"warning: {warning}")
    print_fields(effective_settings(loaded))
    sys.exit(0)
