"""Reads a YAML file into sections that know the line of every value, so that each mistake is refused with its line.

A value is converted to the type that its key needs, and not to the type that YAML would guess. The version `1.10` and the country
`no` therefore stay text.
"""

from __future__ import annotations

import difflib
import math
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import yaml

from taskquorum.common.texts import decoded, place

FILE_BYTES_MAX: Final = 256 << 10
VALUES_MAX: Final = 20_000
"""Limit for the number of values in a file after its aliases have been expanded."""
DEPTH_MAX: Final = 32

# Unlike the loader that is written in Python, libyaml accepts tabs between values and at the end of a line.
_LOADER: Final = yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader
_TAG: Final = "tag:yaml.org,2002:"
_KINDS: Final = ("map", "seq", "str", "int", "float", "bool", "null", "merge", "timestamp", "value")
_INTEGER: Final = re.compile(r"[-+]?[0-9]{1,18}")
_NUMBER: Final = re.compile(r"[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?")
_DURATION: Final = re.compile(rf"(?P<amount>{_NUMBER.pattern}) ?(?P<unit>ms|s|m|min|h|)")
_UNIT_S: Final = {"ms": 0.001, "": 1.0, "s": 1.0, "m": 60.0, "min": 60.0, "h": 3600.0}


class PoolFileError(ValueError):
    """Raised for a mistake in a pool file. The message names the file and the line."""


class Section:
    """A YAML mapping. Each accessor returns None for a key that is absent or has no value, and raises `PoolFileError`."""

    def __init__(self, path: Path, node: yaml.MappingNode | None, line: int, prefix: str = "") -> None:
        self._path = path
        self._line = line
        self._prefix = prefix
        self._entries = _entries(node) if node is not None else {}

    def __contains__(self, key: str) -> bool:
        return self._value(key) is not None

    def __iter__(self) -> Iterator[str]:
        """Yields all keys, including those without a value."""
        return iter(self._entries)

    def error(self, message: str, *path: str | int) -> PoolFileError:
        """Returns an error with the line of the deepest part of `path` that exists in the file."""
        line = self._line
        entries = dict[str | int, tuple[yaml.Node, yaml.Node]](self._entries.items())
        for part in path:
            if part not in entries:
                break
            key, node = entries[part]
            line = _line(key)
            entries = {}
            if isinstance(node, yaml.MappingNode):
                entries.update(_entries(node).items())
            elif isinstance(node, yaml.SequenceNode):
                entries.update((index, (item, item)) for index, item in enumerate(node.value))
        return _error(self._path, line, message)

    def wrong(self, key: str, expected: str) -> PoolFileError:
        """Returns an error that says what the value of a key must be, and shows the value."""
        return self.error(f"{self._prefix}{key} must be {expected}, got {_shown(self._value(key))}", key)

    def only(self, *known: str) -> None:
        """Refuses every key that is not one of `known`."""
        for key in self._entries:
            if key not in known:
                lower = key.lower()
                close = [name for name in known if len(lower) > 2 and name.startswith(lower)]
                close += difflib.get_close_matches(lower, known, 1)
                advice = f"Did you mean {close[0]}?" if close else f"The keys are: {', '.join(known)}"
                raise self.error(f"unknown key {self._prefix + key[:60]!r}. {advice}", key)

    def text(self, key: str) -> str | None:
        return self._scalar(key, "text")

    def integer(self, key: str, low: int, high: int) -> int | None:
        expected = f"a whole number from {low} to {high}"
        text = self._scalar(key, expected)
        if text is not None and not (_INTEGER.fullmatch(text) and low <= int(text) <= high):
            raise self.wrong(key, expected)
        return None if text is None else int(text)

    def number(self, key: str, low: float, high: float) -> float | None:
        expected = f"a number from {low:g} to {high:g}"
        text = self._scalar(key, expected)
        if text is not None and not (_NUMBER.fullmatch(text) and low <= float(text) <= high):
            raise self.wrong(key, expected)
        return None if text is None else float(text)

    def seconds(self, key: str, low: float, high: float) -> float | None:
        expected = f"a duration from {low:g} to {high:g} seconds, such as 30, 90s or 5m"
        text = self._scalar(key, expected)
        if text is None:
            return None
        match = _DURATION.fullmatch(text)
        if match is None or not low <= (seconds := float(match["amount"]) * _UNIT_S[match["unit"]]) <= high:
            raise self.wrong(key, expected)
        return seconds

    def boolean(self, key: str) -> bool | None:
        text = self._scalar(key, "true or false")
        if text is not None and text.lower() not in ("true", "false", "yes", "no"):
            raise self.wrong(key, "true or false")
        return None if text is None else text.lower() in ("true", "yes")

    def is_list(self, key: str) -> bool:
        return isinstance(self._value(key), yaml.SequenceNode)

    def texts(self, key: str) -> list[str] | None:
        """Returns a list of texts. A single text counts as a list of one."""
        node = self._value(key)
        if node is None:
            return None
        if isinstance(node, yaml.MappingNode):
            raise self.wrong(key, "a list, such as [a, b]")
        items: list[yaml.Node] = node.value if isinstance(node, yaml.SequenceNode) else [node]
        for index, item in enumerate(items):
            if not isinstance(item, yaml.ScalarNode):
                message = f"each item of {self._prefix}{key} must be text, got {_shown(item)}. Put the item in quotes"
                raise self.error(message, key, index)
        return [item.value for item in items]

    def section(self, key: str) -> Section:
        """Returns a nested mapping, which is empty if the key is absent."""
        node = self._value(key)
        if node is not None and not isinstance(node, yaml.MappingNode):
            raise self.wrong(key, "a mapping with one indented `name: value` on each line")
        line = _line(self._entries[key][0]) if key in self._entries else self._line
        return Section(self._path, node, line, f"{self._prefix}{key}.")

    def plain(self) -> dict[str, Any]:
        """Returns the content as JSON values, for settings that are passed on to an engine."""
        return {key: _plain(node) for key, (_, node) in self._entries.items()}

    def _value(self, key: str) -> yaml.Node | None:
        node = self._entries[key][1] if key in self._entries else None
        return None if node is None or node.tag == _TAG + "null" else node

    def _scalar(self, key: str, expected: str) -> str | None:
        node = self._value(key)
        if node is not None and not isinstance(node, yaml.ScalarNode):
            raise self.wrong(key, expected)
        return None if node is None else str(node.value)


def read_bytes(path: Path) -> bytes:
    """Returns the content of a pool file. Raises `PoolFileError` if it cannot be read or is too large."""
    try:
        with path.open("rb") as opened:
            raw = opened.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise PoolFileError(f"cannot read the pool file {path}: {error.strerror}. Check the path") from error
    if len(raw) > FILE_BYTES_MAX:
        raise PoolFileError(f"{path} is larger than {FILE_BYTES_MAX >> 10} KiB. Check that it is a pool file")
    return raw


def parse(path: Path, raw: bytes) -> Section:
    """Returns the top-level mapping of a file's content. Raises `PoolFileError`."""
    try:
        text = decoded(raw)
    except ValueError as error:
        raise PoolFileError(f"{path}, {error}") from None
    try:
        _check_nesting(path, text)
        documents = [node for node in yaml.compose_all(text, _LOADER) if node.tag != _TAG + "null"]
    except yaml.MarkedYAMLError as error:
        raise _syntax_error(path, error) from None
    except yaml.reader.ReaderError as error:
        raise PoolFileError(f"{path}, {place(text.encode(), error.position)}: {error.reason}. Remove the character") from None
    if len(documents) > 1:
        raise _error(path, _line(documents[1]), "a second YAML document starts here. Use one file for each pool")
    root = documents[0] if documents else None
    if not isinstance(root, yaml.MappingNode):
        message = f"expected lines such as `name: gpu`, with a space after the colon, got {_shown(root)}"
        raise _error(path, _line(root) if root else 1, message)
    _check_values(path, root)
    return Section(path, root, _line(root))


def _check_nesting(path: Path, text: str) -> None:
    """Refuses deep nesting before the recursive part of the parser sees it."""
    depth = 0
    for event in yaml.parse(text, _LOADER):
        depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
        if depth > DEPTH_MAX:
            line = event.start_mark.line + 1 if event.start_mark else 1
            raise _error(path, line, f"values are nested more than {DEPTH_MAX} levels deep. Flatten them")


def _check_values(path: Path, root: yaml.Node) -> None:
    """Refuses duplicate keys, custom tags, and aliases that expand without bound."""
    pending = [(root, 0)]
    count = 0
    while pending:
        node, depth = pending.pop()
        count += 1
        if count > VALUES_MAX or depth > DEPTH_MAX:
            limits = f"more than {VALUES_MAX:,} values or {DEPTH_MAX} levels"
            raise _error(path, _line(node), f"the file expands to {limits}. Use fewer values and aliases")
        if node.tag.removeprefix(_TAG) not in _KINDS:
            raise _error(path, _line(node), f"the tag {node.tag!r} is not supported. Put a value that starts with ! in quotes")
        if isinstance(node, yaml.SequenceNode):
            pending += [(item, depth + 1) for item in reversed(node.value)]
        elif isinstance(node, yaml.MappingNode):
            _check_keys(path, node)
            pending += [(item, depth + 1) for pair in reversed(node.value) for item in pair]
        elif re.search("[\0\ud800-\udfff]", node.value):
            raise _error(path, _line(node), f"{_shown(node)} has a null or surrogate character. Remove it")


def _check_keys(path: Path, node: yaml.MappingNode) -> None:
    lines: dict[str, int] = {}
    for key, value in node.value:
        if not isinstance(key, yaml.ScalarNode):
            raise _error(path, _line(key), f"a key must be text, got {_shown(key)}. Fill in any {{{{ placeholder }}}}")
        if key.value in lines:
            raise _error(path, _line(key), f"the key {_shown(key)} is already set on line {lines[key.value]}. Remove one of them")
        if key.tag == _TAG + "merge" and not all(isinstance(item, yaml.MappingNode) for item in _merged(value)):
            raise _error(path, _line(key), f"<< must be followed by the alias of a mapping, got {_shown(value)}")
        lines[key.value] = _line(key)


def _syntax_error(path: Path, error: yaml.MarkedYAMLError) -> PoolFileError:
    # The parser notices an unclosed quote or a missing colon only on a later line.
    is_late = (error.context or "").startswith(("while scanning a quoted", "while scanning a simple key", "while parsing a flow"))
    mark = error.context_mark if is_late else error.problem_mark
    advice = "Indent with spaces, and check the indentation, the colons, and the closing quotes and brackets"
    return _error(path, mark.line + 1 if mark else 1, f"this is not valid YAML ({error.problem}). {advice}")


def _merged(node: yaml.Node) -> list[Any]:
    return list(node.value) if isinstance(node, yaml.SequenceNode) else [node]


def _entries(node: yaml.MappingNode) -> dict[str, tuple[yaml.Node, yaml.Node]]:
    entries = {key.value: (key, value) for key, value in node.value if key.tag != _TAG + "merge"}
    for key, value in node.value:
        if key.tag == _TAG + "merge":
            for source in _merged(value):
                entries = _entries(source) | entries
    return entries


def _plain(node: yaml.Node) -> Any:
    if isinstance(node, yaml.MappingNode):
        return {key: _plain(value) for key, (_, value) in _entries(node).items()}
    if isinstance(node, yaml.SequenceNode):
        return [_plain(item) for item in node.value]
    kind = node.tag.removeprefix(_TAG)
    text = str(node.value)
    if kind == "null":
        return None
    if kind == "bool" and text.lower() in ("true", "false"):
        return text.lower() == "true"
    if kind == "int" and _INTEGER.fullmatch(text):
        # Kubernetes manifests give file modes in octal, such as 0440.
        return int(text, 8 if re.fullmatch("0[0-7]+", text) else 10)
    if kind == "float" and _NUMBER.fullmatch(text) and math.isfinite(float(text)):
        return float(text)
    return text


def _shown(node: yaml.Node | None) -> str:
    if isinstance(node, yaml.ScalarNode):
        return repr(node.value[:60])
    return "nothing" if node is None else "a list" if isinstance(node, yaml.SequenceNode) else "a mapping"


def _line(node: yaml.Node) -> int:
    return int(node.start_mark.line) + 1


def _error(path: Path, line: int, message: str) -> PoolFileError:
    return PoolFileError(f"{path}, line {line}: {message}")
