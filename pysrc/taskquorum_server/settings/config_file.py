"""Reads a node's TOML configuration file, and finds the line of a setting for error messages.

A setting is identified by its table and its key (`member`). Settings above the first table have the table "".
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from taskquorum.common.texts import decoded
from taskquorum.errors import ConfigError

_HEADER: Final = re.compile(r"\s*\[\s*([\w.\"'-]+)\s*\]")
_MEMBER: Final = re.compile(r"\s*[\"']?([\w-]+)[\"']?\s*[.=]")
_COLUMN: Final = re.compile(r" at line 1 column (\d+)$")
_COPIED: Final = (
    ("\r", "save the file with LF or CRLF line endings"),
    ("\u00a0\u202f\u200b", "replace the non-breaking or invisible space in that line with an ordinary one"),
    ("\u201c\u201d\u201e\u2018\u2019", "replace the curly quotes in that line with straight ones"),
    ("`", "remove the Markdown fence or backticks in that line"),
)


def read_text(file: Path) -> str:
    """Reads a text file that is UTF-8 or has a byte order mark. Raises OSError or ValueError."""
    return decoded(file.read_bytes())


def _likely_cause(text: str, error: str) -> str:
    """Returns advice if the line with a syntax error contains a hard-to-see character that often comes from pasted text."""
    found = re.search(r"at line (\d+)", error)
    line = "".join(text.split("\n")[int(found[1]) - 1 :][:1]).removesuffix("\r") if found else ""
    return next((f"; {advice}" for characters, advice in _COPIED if any(one in line for one in characters)), "")


class ConfigFile:
    """The settings in a configuration file. It is empty if there is no file."""

    def __init__(self, file: Path | None, known: Collection[str], tables: Collection[str]) -> None:
        """Raises ConfigError for an unreadable file and for unknown settings."""
        self.file = file
        self.settings: dict[str, Any] = {}
        self._lines: list[str] = []
        if file is None:
            return
        text = ""
        try:
            text = read_text(file)
            self.settings = tomllib.loads(text)
        except OSError as error:
            raise ConfigError(
                f"--config: {file} cannot be read: {error.strerror}. Check the path and its permissions."
            ) from error
        except ValueError as error:  # This includes `tomllib.TOMLDecodeError`.
            raise ConfigError(f"--config: {file} is not valid TOML: {error}{_likely_cause(text, str(error))}") from error
        self._lines = text.splitlines()
        unknown = sorted(set(self.settings) - set(known))
        if unknown:
            suggestions = {name: get_close_matches(name, known, 1) for name in unknown}
            names = ", ".join(f"{name} ({suggestions[name][0]}?)" if suggestions[name] else name for name in unknown)
            raise ConfigError(f"--config: {file} has unknown settings: {names}. Correct or remove them.")
        for name in tables:
            if not isinstance(self.settings.get(name, {}), dict):
                raise self.error_at(
                    "", name, f"{name} must be a table. Write [{name}] on its own line, with its settings below it."
                )

    def line_of(self, table: str, member: str) -> int | None:
        """Returns the 1-based line on which a setting starts, or None if it has no line of its own."""
        here = ""
        for number, line in enumerate(self._lines, 1):
            if header := _HEADER.match(line):
                here = header.group(1)
                if not table and here == member:
                    return number
            elif here == table and (found := _MEMBER.match(line)) and found.group(1) == member:
                return number
        return None

    def error_at(self, table: str, member: str, problem: str) -> ConfigError:
        """Builds the error for a setting, including the file name and line number."""
        line = self.line_of(table, member)
        where = f"{self.file}, line {line}" if line else str(self.file)
        return ConfigError(f"--config: {where}: {f'[{table}] ' if table else ''}{problem}")


def member_at(fields: Mapping[str, Any], problem: str) -> tuple[str, str]:
    """Finds the field that a JSON parse error refers to, using the error's column number in `json.dumps(fields)`.

    Returns the field's name, and the error message without the position.
    """
    found = _COLUMN.search(problem)
    if found is None:
        return problem.partition(":")[0], problem
    end = 1
    for name, value in fields.items():
        end += len(json.dumps({name: value}))
        if int(found.group(1)) <= end:
            return name, f"{name}: {problem[: found.start()].removeprefix('config: ')}"
    return "", problem[: found.start()]
