"""Makes docs/cli.md from the commands themselves: see `generated.py`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import typer
from generated import linked, table, wrapped

from taskquorum.cli.application import app

INTRODUCTION: Final = """# Command line

All commands of `taskquorum`, as `taskquorum COMMAND --help` explains them. Only options that are *required* must be given. What
`taskquorum serve` reads from a file and from the environment is in [configuration.md](configuration.md).

{index}

Options before the command:

{before}

Options of every command, but for `--server` of {local}:

{common}

| exit code | means |
|---|---|
| 0 | done |
| 1 | refused or failed; standard error says why, after `--json` as an object with the [code](errors.md) |
| 2 | wrong usage |
| 3 | `serve` alone: the node was removed from the cluster |
"""
COMMON: Final = ("server", "json")
"""Parameters that stand in the introduction alone."""
VALUES: Final = {int: "N", float: "NUMBER", Path: "PATH"}
"""What a value is called, by its type."""


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")


def _name(parameter: Any) -> str:
    if _is_argument(parameter):
        return f"`{parameter.metavar or parameter.name.upper()}`"
    names = list(parameter.opts)
    if parameter.default or parameter.default is None:
        names += parameter.secondary_opts  # `--no-faults` says something where faults are the default.
    if parameter.is_flag:
        return f"`{', '.join(names)}`"
    value = VALUES.get(parameter.type_descriptor.annotation, "TEXT")
    if parameter.min is not None and parameter.max is not None:
        value = f"{parameter.min}…{parameter.max}"
    return f"`{', '.join(names)} {parameter.metavar or value}`"


def _default(parameter: Any) -> str:
    if _is_argument(parameter):
        return ""
    if parameter.required:
        return "*required*"
    if parameter.default is None or parameter.default is False or parameter.default == "":
        return ""
    if isinstance(parameter.default, float):
        return f"`{parameter.default:g}`"
    return "on" if parameter.default is True else f"`{parameter.default}`"


def _row(parameter: Any) -> tuple[str, str, str]:
    variable = f" (`{parameter.envvar}`)" if parameter.envvar else ""
    return _name(parameter), linked(parameter.help or "") + variable, _default(parameter)


def _parameters(command: Any) -> list[Any]:
    """Those that the command's table explains: an argument without a text is explained by its name."""
    return [one for one in command.params if one.name not in COMMON and (one.help or not _is_argument(one))]


def _usage(name: str, command: Any) -> str:
    arguments = [_name(one).strip("`") for one in command.params if _is_argument(one)]
    return f"`{' '.join([name, *arguments])}`"


def _command(name: str, command: Any) -> Iterator[str]:
    """The section of a command that belongs to no group."""
    yield f"\n## {name}\n\n{_usage(f'taskquorum {name}', command)}\n\n{linked(' '.join(command.help.split()))}"
    if rows := [_row(one) for one in _parameters(command)]:
        yield "\n" + table(("option", "meaning", "default"), rows)


def _group(name: str, group: Any) -> Iterator[str]:
    """The section of a group: a row each command, and a row each option with the commands that have it."""
    commands = dict(group.commands)
    yield f"\n## {name}\n\n{linked(' '.join(group.help.split()))}\n"
    rows = [(_usage(f"{name} {one}", command), linked(command.help)) for one, command in commands.items()]
    if group.invoke_without_command:
        rows.insert(0, (f"`{name}`", group.callback.__doc__))
    yield table(("command", "does"), rows)
    used: dict[tuple[str, str, str], list[str]] = {}
    for one, command in commands.items():
        for parameter in _parameters(command):
            used.setdefault(_row(parameter), []).append(f"`{one}`")
    if used:
        shown = [(option, ", ".join(names), meaning, default) for (option, meaning, default), names in used.items()]
        yield "\n" + table(("option", "of", "meaning", "default"), shown)


def _without_server(commands: dict[str, Any], before: str = "") -> Iterator[str]:
    for name, command in commands.items():
        if hasattr(command, "commands"):
            yield from _without_server(command.commands, f"{name} ")
        elif "server" not in {one.name for one in command.params}:
            yield f"`{before}{name}`"


def page() -> str:
    """The page's text."""
    root: Any = typer.main.get_command(app)
    commands: dict[str, Any] = dict(root.commands)
    *most, last = _without_server(commands)
    common = {one.name: one for one in commands["get"].params}
    introduction = INTRODUCTION.format(
        index=wrapped(" · ".join(f"[{name}](#{name})" for name in commands)),
        before=table(("option", "meaning"), [_row(one)[:2] for one in root.params]),
        local=f"{', '.join(most)} and {last}",
        common=table(("option", "meaning", "default"), [_row(common[name]) for name in COMMON]),
    )
    parts = [introduction.rstrip("\n")]
    for name, command in commands.items():
        parts += _group(name, command) if hasattr(command, "commands") else _command(name, command)
    return "\n".join(parts) + "\n"
