"""Rejects a request that adds child tasks if copying the parent's labels to all of them would take too much memory.

The state machine enforces the same limit from machine version 8. This check protects a cluster that is still being upgraded,
because a node of an earlier release copies labels without a limit and can run out of memory.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import ProblemError
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd

INHERITED_LABEL_BYTES_MAX: Final = 8 << 20
"""Must match `machine::limits::INHERITED_LABEL_BYTES_MAX`."""
_CHILDREN_CHECKED_FROM: Final = 256
"""The size of inherited labels is only checked if at least this many children inherit them. Fewer cannot exhaust a node's memory,
so reading the parent task is not worth the cost.
"""


class _Parent(msgspec.Struct):
    labels: dict[str, str] = {}


def check_inherited_labels(call: Call, task_id: str, children: Sequence[cmd.TaskSpec], field: str) -> None:
    """Raises ProblemError 413 if the children without labels would inherit too many bytes from the task."""
    heirs = sum(not child.labels for child in children)
    if heirs < _CHILDREN_CHECKED_FROM:
        return
    _, text = call.state.task(uuid_bytes(task_id), False, False)
    labels = {} if text is None else msgspec.json.decode(text, type=_Parent).labels
    each = sum(len(key.encode()) + len(value.encode()) + 6 for key, value in labels.items())
    if heirs * each > INHERITED_LABEL_BYTES_MAX:
        detail = (
            f"{heirs} children would each inherit {each} bytes of labels, but the limit for one request is "
            f"{INHERITED_LABEL_BYTES_MAX} bytes. Give the children labels of their own, or shorten the parent's labels"
        )
        raise ProblemError(detail, status=413, code="payload_too_large", field=field)
