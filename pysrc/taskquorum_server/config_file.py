"""The configuration file of a node: TOML as editors save it, and the line on which a setting stands.

A setting is named by its table ("" for those above the first table) and its member.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Final

from taskquorum.common.json_errors import utf8
from taskquorum.errors import ConfigError

_HEADER: Final = re.compile(r"\s*\[\s*([\w.\"'-]+)\s*\]")
_MEMBER: Final = re.compile(r"\s*[\"']?([\w-]+)[\"']?\s*[.=]")
_COLUMN: Final = re.compile(r" at line 1 column (\d+)$")


def read_text(file: Path) -> str:
    """A file's text in any encoding that editors save. Raises OSError or ValueError."""
    return utf8(file.read_bytes()).decode()


class ConfigFile:
    """The settings of one file; empty without one."""

    def __init__(self, file: Path | None, known: Collection[str], tables: Collection[str]) -> None:
        """Raises ConfigError for an unreadable file and for unknown settings."""
        self.file = file
        self.settings: dict[str, Any] = {}
        self._lines: list[str] = []
        if file is None:
            return
        try:
            text = read_text(file)
            self.settings = tomllib.loads(text)
        except OSError as error:
            raise ConfigError(f"--config: {file} cannot be read: {error.strerror}") from error
        except ValueError as error:  # `tomllib.TOMLDecodeError` is one.
            raise ConfigError(f"--config: {file} is not TOML: {error}") from error
        self._lines = text.splitlines()
        unknown = sorted(set(self.settings) - set(known))
        if unknown:
            suggestions = {name: get_close_matches(name, known, 1) for name in unknown}
            names = ", ".join(f"{name} ({suggestions[name][0]}?)" if suggestions[name] else name for name in unknown)
            raise ConfigError(f"--config: {file} has unknown settings: {names}")
        for name in tables:
            if not isinstance(self.settings.get(name, {}), dict):
                raise self.error_at("", name, f"[{name}] is a table")

    def line_of(self, table: str, member: str) -> int | None:
        """The line (from 1) on which a member begins; None when it has no line of its own."""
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
        """The error of a member of this file, with its line."""
        line = self.line_of(table, member)
        where = f"{self.file}, line {line}" if line else str(self.file)
        return ConfigError(f"--config: {where}: {f'[{table}] ' if table else ''}{problem}")


def member_at(fields: Mapping[str, Any], problem: str) -> tuple[str, str]:
    """What a JSON reader complains of in `json.dumps(fields)`: the member at its column, and the complaint without the column."""
    found = _COLUMN.search(problem)
    if found is None:
        return problem.partition(":")[0], problem
    end = 1
    for name, value in fields.items():
        end += len(json.dumps({name: value}))
        if int(found.group(1)) <= end:
            return name, f"{name}: {problem[: found.start()].removeprefix('config: ')}"
    return "", problem[: found.start()]
