"""Converts an array of tasks without options to commands, without creating several objects for each task.

The commands are written as JSON directly. Their objects are created only if other code reads them, for example to authorize a
tenant's token, to add a trace or to report a rejection.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import repeat
from typing import Any, Final

import msgspec
from msgspec import UNSET, Raw

from taskquorum.common.ids import new_task_id
from taskquorum.common.protocol import BODY_BYTES_MAX, JSON_DEPTH_MAX, STATUSES
from taskquorum_server._http import json_digest, pack_uuids, scan_json
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.normalize import PlainTask, Submit
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

BYTES_MAX: Final = min(256 << 10, BODY_BYTES_MAX)
"""Maximum total size of the items. Such an array is below every limit on sizes, and is converted without a pause."""


class PlainArray(cmd.LazyCommands):
    """The submit commands for an array whose items are all valid tasks without options."""

    def __init__(self, bodies: Sequence[bytes], tasks: list[PlainTask], ids: list[str], tenant: str) -> None:
        self.tenant = tenant
        self.task_types = list(dict.fromkeys([task.task_type for task in tasks]))
        self._bodies = bodies
        self._tasks = tasks
        self._ids = ids
        self._items: list[Submit] | None = None

    @classmethod
    def decode(cls, bodies: Sequence[bytes], caller_tenant: str | None) -> PlainArray | None:
        """Returns None if the array is too large, or if an item has options or is invalid."""
        if sum(map(len, bodies)) > BYTES_MAX or any(map(scan_json, bodies, repeat(JSON_DEPTH_MAX))):
            return None
        try:
            tasks = list(map(normalize.decode_plain, bodies))
        except msgspec.DecodeError, RecursionError:
            return None
        ids = [new_task_id() if task.id is UNSET else task.id.lower() for task in tasks]
        array = cls(bodies, tasks, ids, caller_tenant or normalize.DEFAULT_TENANT)
        return None if pack_uuids(ids) is None or "\0" in "".join(array.task_types) else array

    def items(self) -> list[Submit]:
        """Returns the submits that `normalize.batch` would return for the array."""
        if self._items is None:
            self._items = [
                normalize.plain_submit(task, task_id, body, "", f"/{position}", self.tenant)
                for position, (task, task_id, body) in enumerate(zip(self._tasks, self._ids, self._bodies, strict=True))
            ]
        return self._items

    def __len__(self) -> int:
        return len(self._ids)

    def __getitem__(self, at: Any) -> Any:
        found = self.items()[at]
        return [item.command for item in found] if isinstance(found, list) else found.command

    def encoded(self) -> bytes | None:
        if self._items is not None:
            return None
        templates = {task_type: self._template(task_type) for task_type in self.task_types}
        commands = [
            templates[task.task_type] % (task_id.encode(), task.task_data, json_digest(body).encode())
            for task, task_id, body in zip(self._tasks, self._ids, self._bodies, strict=True)
        ]
        return b",".join(commands)

    def _template(self, task_type: str) -> bytes:
        """Returns the JSON of a command, with `%b` in place of the task's id, its data and the hash of its body."""
        task = PlainTask(task_type.replace("%", "%%"), task_data=Raw(b"%b"))
        return cmd.encode(normalize.plain_command(task, "%b", self.tenant.replace("%", "%%"), "", "%b"))

    def answers(self, outcomes: Sequence[Outcome]) -> bytes | None:
        """Returns the response's items as comma-separated JSON, or None if a submit was rejected or was a retry."""
        answers = [
            f'{{"id":"{task_id}","status":"{STATUSES[outcome.status]}","revision":{outcome.revision}}}'
            for task_id, outcome in zip(self._ids, outcomes, strict=True)
            if not outcome.refusal and not outcome.replayed
        ]
        return ",".join(answers).encode() if len(answers) == len(outcomes) else None
