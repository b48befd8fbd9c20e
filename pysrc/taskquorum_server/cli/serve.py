"""Starts the process of `taskquorum serve` with as few imports as possible.

typer and pydantic would stay in a node's memory, and importing them takes about a third of its start time. Ordinary command lines
are therefore parsed here. All others go to typer (see `serve_command`), which prints the help and the usage errors.
"""

import os
import sys
from pathlib import Path
from typing import Final

from taskquorum_server.cli.node_process import prepare_process

TEXTS: Final = frozenset({
    "--node-id", "--role", "--http", "--raft", "--cluster", "--log-format", "--alert-webhook", "--alert-secret",
    "--otlp-endpoint", "--blob-bucket",
})  # fmt: skip
PATHS: Final = frozenset({"--data-dir", "--config", "--admin-token-file", "--jwt-key", "--tls-cert", "--tls-key", "--tls-ca"})
NUMBERS: Final = frozenset({"--snapshot-rate-mib"})
LISTS: Final = frozenset({"--jwt-issuer", "--allowed-hosts"})
SWITCHES: Final = frozenset({"--insecure", "--small", "--allow-skip-time", "--json"})


def alone(arguments: list[str]) -> None:
    """Runs `taskquorum serve` without loading the other commands, and exits."""
    flags = parse(arguments)
    if flags is None:
        from taskquorum_server.cli import serve_command

        serve_command.alone(arguments)
        return
    prepare_process()
    from taskquorum_server.config import load_config
    from taskquorum_server.main import serve

    file = flags.pop("config", None)
    sys.exit(serve(load_config(flags, os.environ, None if file is None else Path(file))))


def parse(arguments: list[str]) -> dict[str, str] | None:
    """Returns the given settings by name, or None if typer has to handle the command line."""
    flags: dict[str, str] = {}
    remaining = iter(arguments)
    for argument in remaining:
        option, has_value, value = argument.partition("=")
        name = option.removeprefix("--").replace("-", "_")
        if argument in SWITCHES:
            flags[name] = str(True)
            continue
        if not has_value:
            value = next(remaining, "-")
            if value.startswith("-"):
                return None
        if option in TEXTS:
            flags[name] = value
        elif option in PATHS:
            flags[name] = str(Path(value))
        elif option in NUMBERS and value.isdecimal():
            flags[name] = str(int(value))
        elif option in LISTS:
            flags[name] = f"{flags[name]},{value}" if name in flags else value
        else:
            return None
    return flags
