"""Defines `TaskHistory`, everything that a local replay needs of one task, and its file format (docs/guides/replay.md)."""

from __future__ import annotations

import base64
import binascii
import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import orjson

from taskquorum.common.blob import MEMBER_BYTES, revived
from taskquorum.common.display_notes import REDACTED, REPLAY_SCOPES
from taskquorum.common.json_values import decode, encode
from taskquorum.common.private_files import open_private
from taskquorum.common.texts import decoded

FORMAT: Final = "taskquorum-history"
VERSION: Final = 1
FILE_BYTES_MAX: Final = 512 << 20
BLOB_BYTES_MAX: Final = 128 << 20
"""Maximum total size of the blobs in one history. Further blobs are left out."""

_NUMBER: Final = (int,)
_IDENTITY: Final = {"name": (str,), "key": (str,), "n": _NUMBER}
_ROW: Final = {**_IDENTITY, "number": _NUMBER, "status": (str,), "epoch": _NUMBER}
_ROW_OPTIONS: Final = {
    **dict.fromkeys(("order", "called_after", "cancelled_after", "until_cluster_us"), _NUMBER),
    **dict.fromkeys(("notes", "parent", "error", "question", "read_revisions"), (dict,)),
    "kind": (str,),
}


@dataclass(frozen=True, repr=False)
class TaskHistory:
    """A task with its recorded steps, as `Client.history` returns it. `taskquorum.testing.replay` runs a function against it.

    Attributes:
        task: The task as `Client.get` shows it, with its data, checkpoint, result and error.
        journal: The task's steps in the format of `GET /tasks/{id}/steps`, as a single page.
        inputs: The results of the task's dependencies.
        keys: The values of the keys that the recorded steps depend on.
        blobs: The content of the blobs that these values refer to, by SHA-256.
        session_items: The items that the turn has read without copying them into its journal, by their numbers.
        missing: Descriptions of the session's items that could not be included, because they have changed since.
    """

    task: Mapping[str, Any]
    journal: Mapping[str, Any]
    inputs: Mapping[str, Any] = field(default_factory=dict)
    keys: Mapping[str, Any] = field(default_factory=dict)
    blobs: Mapping[str, bytes] = field(default_factory=dict)
    session_items: Mapping[str, Any] = field(default_factory=dict)
    missing: Sequence[str] = ()

    def __repr__(self) -> str:
        return f"<TaskHistory of the {self.task['status']} task {self.task['id']} with {len(self.journal['items'])} rows>"

    @property
    def data(self) -> Any:
        """The task's data."""
        return self.task.get("task_data")

    def to_json(self) -> bytes:
        """Returns the content of a history file."""
        values: dict[str, Any] = {"task": self.task, "journal": self.journal, "inputs": self.inputs, "keys": self.keys}
        if self.session_items or self.missing:
            values |= {"session_items": self.session_items, "missing": list(self.missing)}
        body = encode(values, "history")
        # The field that marks a blob reference must not be one that the task's own values use.
        member = "$blob"
        while f'"{member}"'.encode() in body:
            member += "_"
        blobs = {sha256: base64.b64encode(content).decode() for sha256, content in self.blobs.items()}
        whole = {"format": FORMAT, "version": VERSION, "blob_member": member}
        whole |= {**decode(body.replace(MEMBER_BYTES, member.encode())), "blobs": blobs}
        try:
            return orjson.dumps(whole, option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE)
        except TypeError:  # Older releases stored values that only `encode` can write.
            return encode(whole, "history") + b"\n"

    def save(self, path: str | os.PathLike[str]) -> None:
        """Writes the history to a JSON file. The file contains the task's data and all its results."""
        text = self.to_json()
        with open_private(path) as file:
            file.write(text)

    @classmethod
    def load(cls, path: str | os.PathLike[str]) -> TaskHistory:
        """Reads a file that `save` or `taskquorum history` has written.

        Raises:
            OSError: The file cannot be read.
            ValueError: The file is not a history, or a newer release has written it.
        """
        with Path(path).open("rb") as opened:
            raw = opened.read(FILE_BYTES_MAX + 1)
        try:
            return cls._parse(raw)
        except ValueError as error:
            advice = "Export the task again with `taskquorum history ID --output FILE`"
            raise ValueError(f"{os.fspath(path)} is not a usable task history: {str(error).rstrip('.')}. {advice}") from error

    @classmethod
    def _parse(cls, raw: bytes) -> TaskHistory:
        if len(raw) > FILE_BYTES_MAX:
            raise ValueError(f"it is larger than {FILE_BYTES_MAX >> 20} MiB")
        if not (text := decoded(raw).encode()).strip():
            raise ValueError("the file is empty")
        try:
            whole = decode(text)
        except json.JSONDecodeError as error:
            raise ValueError(f"it is not valid JSON: {error}") from error
        except RecursionError as error:
            raise ValueError("its values are nested too deeply") from error
        if not isinstance(whole, dict) or whole.get("format") != FORMAT:
            raise ValueError(f'it is not a JSON object with "format": "{FORMAT}"')
        if whole.get("version") != VERSION:
            raise ValueError(f"its version is {whole.get('version')!r:.20}, but this release reads only version {VERSION}")
        _check(whole, "", {"task": (dict,), "journal": (dict,), "blob_member": (str,)}, dict.fromkeys(_PARTS, (dict,)))
        _check(whole["task"], "/task", dict.fromkeys(("id", "task_type", "status"), (str,)), {"attempts": _NUMBER})
        _check(whole["journal"], "/journal", {"items": (list,), "cluster_us": _NUMBER}, {"notes": (dict,), "generation": _NUMBER})
        if whole["journal"].get(REDACTED):  # The SDK of release 0.8.0 exports such a journal without an error.
            scopes = " or ".join(REPLAY_SCOPES)
            raise ValueError(f"it lacks the notes that a replay needs, because it was exported without the scope {scopes}")
        _check_rows(whole["journal"]["items"])
        _check(whole, "", {}, {"missing": (list,)})
        names = ("task", "journal", "inputs", "keys", "session_items")
        values = revived({name: whole.get(name, {}) for name in names}, whole["blob_member"])
        values["missing"] = tuple(whole.get("missing", ()))
        return cls(**values, blobs={sha256: _content(sha256, text) for sha256, text in whole.get("blobs", {}).items()})


_PARTS: Final = ("inputs", "keys", "blobs", "session_items")


def _check(value: Any, at: str, required: Mapping[str, tuple[type]], optional: Mapping[str, tuple[type]]) -> None:
    if not isinstance(value, dict):
        raise ValueError(f"{at} must be an object, got {value!r:.50}")
    for name, kinds in {**required, **optional}.items():
        if name not in value and name in required:
            raise ValueError(f"the field {at}/{name} is missing")
        if name in value and not isinstance(value[name], kinds):
            raise ValueError(f"the field {at}/{name} must be of the type {kinds[0].__name__}, got {value[name]!r:.50}")


def _check_rows(rows: Sequence[Any]) -> None:
    for index, row in enumerate(rows):
        _check(row, at := f"/journal/items/{index}", _ROW, _ROW_OPTIONS)
        if "parent" in row:
            _check(row["parent"], f"{at}/parent", _IDENTITY, {})
        if row["status"] == "failed":
            _check(row.get("error"), f"{at}/error", {"code": (str,)}, {})


def _content(sha256: str, text: Any) -> bytes:
    try:
        content = base64.b64decode(text)
    except binascii.Error, TypeError, ValueError:
        content = None
    if content is None or hashlib.sha256(content).hexdigest() != sha256:
        raise ValueError(f"the content of the blob {sha256:.64} is damaged")
    return content
