"""Generates docs/reference/cli.md from the definitions of the commands, in the same order as `taskquorum --help`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import typer

from taskquorum.cli.application import app
from taskquorum.cli.help import SECTIONS, examples, walk
from tools.docs.markdown import linked, table, wrapped

INTRODUCTION: Final = """# Command line

This page describes every `taskquorum` command. `taskquorum COMMAND --help` prints the same information. The settings that
`taskquorum serve` reads from a file or the environment are described in [Node configuration](configuration.md).

{index}

## Common options

The following options are not repeated under each command. `--server`, `--token` and `--ca` apply to commands that connect to a
cluster, and can come before or after the command's name. `--json` comes after it. `taskquorum --version` prints the version.

{common}

## Exit codes

| Code | Meaning |
|---|---|
| 0 | The command succeeded. |
| 1 | The command failed. The reason is on standard error, with `--json` as an object with an [error code](errors.md). |
| 2 | The command line is invalid. |
| 3 | `taskquorum serve` exited because the node was removed from the cluster. |
| 130 | The command was interrupted with Ctrl-C. |

`taskquorum lock run` exits with the exit code of the program that it runs.
"""
COMMON: Final = ("server", "api_token", "ca", "json")
"""Parameters that are described only once, under "Common options"."""
VALUES: Final = {int: "N", float: "NUMBER", Path: "PATH"}
"""The placeholder for an option's value, by the value's type."""
COLUMNS: Final = ("Argument or option", "Description")


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")


def _name(parameter: Any) -> str:
    if _is_argument(parameter):
        return f"`{parameter.metavar or parameter.name.upper()}`"
    names = list(parameter.opts)
    if parameter.default or parameter.default is None:
        names += parameter.secondary_opts  # A negative flag such as `--no-faults` only matters if the default is on.
    if parameter.is_flag:
        return f"`{', '.join(names)}`"
    value = VALUES.get(parameter.type_descriptor.annotation, "TEXT")
    if parameter.min is not None and parameter.max is not None:
        value = f"{parameter.min}…{parameter.max}"
    return f"`{', '.join(names)} {parameter.metavar or value}`"


def _default(parameter: Any) -> str:
    """Returns a sentence about the option's default, or "" if there is nothing to say."""
    if _is_argument(parameter):
        return ""
    if parameter.required:
        return "Required."
    if parameter.default is None or parameter.default is False or parameter.default == "":
        return ""
    if isinstance(parameter.default, float):
        return f"Default: `{parameter.default:g}`."
    return "On by default." if parameter.default is True else f"Default: `{parameter.default}`."


def _row(parameter: Any) -> tuple[str, str]:
    variable = f"Environment variable: `{parameter.envvar}`." if parameter.envvar else ""
    return _name(parameter), f"{linked(parameter.help or '')} {_default(parameter)} {variable}"


def _command(path: str, command: Any) -> Iterator[str]:
    """Yields the paragraphs that describe one command or one group of commands."""
    yield f"{'####' if ' ' in path else '###'} {path}"
    is_runnable = not hasattr(command, "commands") or command.invoke_without_command
    if is_runnable:
        arguments = [_name(one).strip("`") for one in command.params if _is_argument(one)]
        yield f"`{' '.join(['taskquorum', path, *arguments])}`"
    yield from (wrapped(linked(paragraph)) for paragraph in command.help.split("\n\n"))
    if not is_runnable:
        return
    if rows := [_row(one) for one in command.params if one.name not in COMMON and (one.help or not _is_argument(one))]:
        yield table(COLUMNS, rows)
    lines = examples(path, command)
    yield "Examples:" if len(lines) > 1 else "Example:"
    # The fence is not `sh`, because tests run the manual's `sh` blocks, and these examples use made-up ids.
    yield "\n".join(["```bash", *lines, "```"])


def page() -> str:
    root: Any = typer.main.get_command(app)
    common = {one.name: one for one in root.commands["get"].params}
    index = [(section, ", ".join(f"[`{name}`](#{name})" for name in names)) for section, names in SECTIONS.items()]
    introduction = INTRODUCTION.format(
        index=table(("Purpose", "Commands"), index),
        common=table(("Option", "Description"), [_row(common[name]) for name in COMMON]),
    )
    parts = [introduction.rstrip("\n")]
    for section, names in SECTIONS.items():
        parts.append(f"## {section}")
        for name in names:
            for path, command in walk(root.commands[name], name):
                parts += _command(path, command)
    return "\n\n".join(parts) + "\n"
