"""Reads the results of a map from its children, page by page."""

from __future__ import annotations

import functools
from base64 import b64encode
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import orjson

from taskquorum.agent.exceptions import StepFailed, TaskFailed
from taskquorum.agent.replay.call import Outcome
from taskquorum.agent.runtime.persistence import persist
from taskquorum.agent.steps import entries
from taskquorum.agent.steps.map_list import MapList
from taskquorum.agent.steps.whole_results import ResultRoom, offloaded_sizes, whole_result

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState
    from taskquorum.common.typed_values import Converter

PAGE_ITEMS: Final = 5_000


class Results(NamedTuple):
    values: list[Any]
    errors: dict[int, StepFailed]
    """The errors by position. `values` has None there."""


async def read(state: AttemptState, outcome: Outcome, items: MapList) -> Results:
    assert outcome.call.id is not None
    results = Results([], {})
    room = ResultRoom()
    path = f"/tasks/{state.key[0]}/steps/map/results"
    while (first := len(results.values)) < len(items):
        marks = b64encode(items.marks(first, first + PAGE_ITEMS)).decode()
        body = orjson.dumps({"step": outcome.call.id.to_wire(), "marks": marks})
        page = await persist(state.hold, functools.partial(state.requests.request, "POST", path, body, {}))
        room.take(page["bytes"])
        values = page["results"]
        for other in page["others"]:
            position = other["position"]
            if other["status"] == "completed":
                values[position] = await whole_result(state, other["child_id"], room)
            else:
                results.errors[first + position] = _error(other, items.name_of(first + position))
        if offloaded_sizes(values):
            values = [await room.load(state, value) for value in values]
        results.values.extend(values)
    state.ensure_replay().loaded_bytes += room.used
    # A failed attempt runs the failed children again if this is the exception that ended it.
    outcome.exception = next(iter(results.errors.values()), None)
    return results


def as_list(
    state: AttemptState, results: Results, converters: Iterable[Converter | None], *, return_exceptions: bool
) -> list[Any]:
    """Returns what `ctx.gather` returns, or raises its first error."""
    values, errors = results
    for error in errors.values():
        state.enforce_budget(error)
    for position, convert in enumerate(converters):
        if convert is not None and position not in errors:
            try:
                values[position] = entries.converted(values[position], convert, "ctx.gather")
            except StepFailed as wrong_type:
                errors[position] = wrong_type
    if errors and not return_exceptions:
        raise errors[min(errors)]
    for position, error in errors.items():
        values[position] = error
    return values


def _error(child: Mapping[str, Any], name: str) -> StepFailed:
    if (status := child["status"]) is None:
        reason = "retention has deleted results of ctx.gather, after the task or the original of this fork had finished"
        raise TaskFailed("result_deleted", f"{reason}. Retry the task from that step.", retryable=False)
    error = child.get("error") or {"code": status, "message": f"the child task was {status} before it returned a result"}
    return StepFailed(error["code"], error["message"], step=name, child_id=child["child_id"])
