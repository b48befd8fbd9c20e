"""Translates journal records for clusters below state machine version 7, so that agents can be upgraded before the nodes.

Such a cluster stores step results, the starts of effects, sleeps and child tasks. It does not store their order, cancellations or
questions. Tasks then replay as they did in earlier releases, by name and call count.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from itertools import groupby
from typing import Any, Final

import orjson

from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.replay.history import Group
from taskquorum.agent.step_errors.failures import RAISED
from taskquorum.common.json_values import encode
from taskquorum.errors import ProblemError

_KNOWN_MEMBERS: Final = ("name", "key", "n", "status", "cost", "round", "sleep_ms", "retry_after_ms")
_TIMED_OUT: Final = {"code": f"{RAISED}builtins:TimeoutError", "message": ""}


def is_refusal_of_older_server(error: Exception) -> bool:
    if not isinstance(error, ProblemError):
        return False
    lacks_route = error.status == 404 and error.code != "unknown"
    return lacks_route or error.code in ("journal_unsupported", "unknown_field") or (error.field or "").endswith("/steps")


def without_journal(wait: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the body of a wait without the fields that an older cluster rejects."""
    return {name: value for name, value in wait.items() if name not in ("seen_number", "notes")}


class OlderServer:
    """Holds the parts of an attempt's journal that an older cluster cannot store."""

    def __init__(self) -> None:
        self.questions: dict[tuple[str, str, int], Mapping[str, Any]] = {}
        """The unanswered questions. An older cluster accepts one at a time, so the task is suspended with the first."""
        self._errors: dict[Group, list[dict[str, Any]]] = {}
        self._number = 0

    def next_number(self) -> int:
        self._number += 1
        return self._number

    def fitted(self, suspension: Suspended) -> Suspended:
        """Returns a suspension in the form that an older cluster accepts."""
        if "await" not in suspension.question:
            return suspension
        if question := next(iter(self.questions.values()), None):
            return Suspended({name: value for name, value in question.items() if value is not None or name == "otherwise"})
        return Suspended({"await": without_journal(suspension.question["await"])})

    def translate(self, records: Sequence[tuple[Mapping[str, Any], bytes | None]]) -> Iterator[tuple[bool, list[bytes]]]:
        """Yields one pair for each request to send: whether the request adds child tasks, and its encoded items."""
        items = [item for wire, result in records for item in self._items(wire, result)]
        for are_children, some in groupby(items, lambda item: "task" in item):
            yield are_children, [encode(item, "step") for item in some]

    def _items(self, wire: Mapping[str, Any], result: bytes | None) -> Iterator[dict[str, Any]]:
        status = wire["status"]
        kind = wire.get("kind")
        group = (wire["name"], wire["key"])
        identity = {name: wire[name] for name in ("name", "key", "n")}
        item = {name: wire[name] for name in _KNOWN_MEMBERS if name in wire}
        if status == "asked":
            self.questions[*group, wire["n"]] = wire["question"]
        elif status == "cancel" and kind in ("step", "effect"):
            self._errors.setdefault(group, []).append({**identity, "status": "failed", "error": _TIMED_OUT})
        elif status == "cancel":
            self.questions.pop((*group, wire["n"]), None)
        elif status == "abandoned":
            yield item
        elif status == "failed" and kind in ("step", "effect"):
            error = {name: wire["error"][name] for name in ("code", "message")}
            if not error["code"].startswith(RAISED):
                yield from self._errors.pop(group, ())
                yield {**item, "error": error}
            else:
                # An older server cannot remove a recorded error to run the step again. Hold the error back, and store it only if
                # the function goes on to call another step with the same name.
                self._errors.setdefault(group, []).append({**identity, "status": "failed", "error": error})
                yield {**item, "status": "abandoned"}
        elif status == "called":
            yield {**identity, "task": wire["task"]}
        elif status == "sleeping":
            if "until" in wire:
                item["sleep_ms"] = max(
                    0, round((datetime.fromisoformat(wire["until"]) - datetime.now(UTC)).total_seconds() * 1e3)
                )
            yield item
        elif status in ("begun", "completed") and kind in ("step", "effect"):
            yield from self._errors.pop(group, ())
            yield item if result is None else {**item, "result": orjson.Fragment(result)}
