"""The client's methods for reading a task's steps, and for running the task again from one of them."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, cast

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.client.body_limits import is_too_large_for_proxy, shrink
from taskquorum.client.large_graphs import whole_task
from taskquorum.client.task import MaxCost, max_cost_to_wire
from taskquorum.common import session_ranges
from taskquorum.common.arrays import as_data
from taskquorum.common.blob import OffloadedValue
from taskquorum.common.display_notes import REDACTED, REPLAY_SCOPES, STEP_NOTES, for_display
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import TooLargeError, decode, encode
from taskquorum.common.offloading import BlobAccess, blobs_in, load, offload, offload_member
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX, PAYLOAD_BYTES_MAX
from taskquorum.common.rewind import REPLACEMENT_BYTES_MAX, entry_id, is_detail_row, is_input_row
from taskquorum.common.session_items import read_items
from taskquorum.common.task_history import BLOB_BYTES_MAX, TaskHistory
from taskquorum.common.urls import segment, state_path
from taskquorum.common.wrapped_floats import encode_wrapped
from taskquorum.errors import ForbiddenError, GoneError, NotFoundError, ProblemError

_READS_MAX: Final = 3
"""How often a history is read again because the task has changed in the meantime."""
_TASK_FIELDS: Final = (
    *("id", "name", "task_type", "tenant", "status", "attempts", "task_data", "checkpoint", "result", "error"),
    *("deadline", "quotas", "cancel_requested", "join", "due_at", "session", "forked_session"),
)


def _has_caught_cancellation(task: Mapping[str, Any]) -> bool:
    """Returns whether a task has completed after it was cancelled. Only its events still show that."""
    return [event["type"] for event in task["events"][-2:]] == ["cancelling", "completed"]


class StepCalls(ClientBase):
    """Methods for a task's steps."""

    async def retry(
        self,
        task_id: str,
        *,
        data: Any = None,
        budget: Mapping[str, int | str] | None = None,
        from_step: int | None = None,
        max_cost: MaxCost | None = None,
        result: Any = ...,
    ) -> responses.Retried:
        """Runs a parked, failed or cancelled task again. The task keeps its recorded steps.

        For a graph that has finished, the tasks that did not complete run again. Pass the id of the graph or of one of those
        tasks. For a task that has completed although children failed, those children run again, and then what followed them.
        A completed task with `reuse` runs again from its start, and equal tasks then take its new result.

        Args:
            task_id: The task's id.
            data: Replaces the task's data. None keeps the current data.
            budget: New limits for the task's budget, by unit.
            from_step: The `number` of a step, as `steps` shows it. That step runs again, and so does every step that was called
                after it returned. This also works for any completed task. Effects do not run again, and the response
                lists them as `kept`.
            max_cost: A new limit for a task that was submitted with a `max_cost`. The amount already spent still counts.
            result: The result that the step `from_step` gets. Its function is then not called.

        Raises:
            ConflictError: The task cannot be retried in its current status.
            InvalidError: The task has no step with that number.
            GoneError: A part of the task or graph has been deleted after its retention period.
        """
        options = {"budget": None if budget is None else dict(budget), "from_step": from_step, "task_data": as_data(data)}
        return await self._post_with_data(task_id, "retry", options | max_cost_to_wire(max_cost), result)

    async def fork(
        self,
        task_id: str,
        *,
        from_step: int | None = None,
        data: Any = None,
        idempotency_key: str | None = None,
        result: Any = ...,
    ) -> responses.Retried:
        """Creates a new task that starts with this task's recorded steps and runs again from one of them.

        The original task is not changed, and may be in any status.

        Args:
            task_id: The task to copy.
            from_step: The `number` of the first step to run again, as `steps` shows it. A task with `reuse` needs none, and then
                runs again from its start.
            data: The new task's data. The default is the data of the original.
            idempotency_key: A repeated call with the same key returns the same new task.
            result: The result that the step `from_step` gets in the new task. Its function is then not called.

        Returns:
            The new task's `id` and `status`, and as `kept` the later effects, which are copied and do not run again.

        Raises:
            InvalidError: The task has no step with that number.
        """
        options = {"from_step": from_step, "task_data": as_data(data)}
        return await self._post_with_data(task_id, "fork", options, result, idempotency_key or uuid7())

    async def _post_with_data(
        self, task_id: str, verb: str, options: Mapping[str, Any], result: Any, idempotency_key: str | None = None
    ) -> responses.Retried:
        """Sends a retry or fork request with the options that are not None.

        The task's new data is moved into a blob if it is too large for the Raft log or for a proxy.
        """
        body: Mapping[str, Any] = {name: value for name, value in options.items() if value is not None}
        headers = {} if idempotency_key is None else {"Idempotency-Key": idempotency_key}
        post = partial(self.link.call, "POST", f"/tasks/{segment(task_id)}/{verb}", headers=headers, safe=bool(headers))

        async def blobs_of_task() -> BlobAccess:
            return self._blobs((await self.link.call("GET", f"/tasks/distributed/{segment(task_id)}")).body["tenant"])

        if result is not ...:
            raw = encode_wrapped(result, "result", OFFLOADED_BYTES_MAX, with_hidden=True)
            if len(raw) > REPLACEMENT_BYTES_MAX:
                raw = await offload(await blobs_of_task(), raw, "result", REPLACEMENT_BYTES_MAX)
            body = {**body, "result": decode(raw)}
        if len(encode(body, "the request")) > PAYLOAD_BYTES_MAX:
            body = await offload_member(await blobs_of_task(), body, "task_data", PAYLOAD_BYTES_MAX)
        try:
            answer = await post(json=body)
        except ProblemError as error:
            if not is_too_large_for_proxy(error) or (smaller := await shrink(await blobs_of_task(), body)) is None:
                raise
            answer = await post(json=smaller)
        return cast("responses.Retried", answer.body or {})

    async def preview_retry(
        self, task_id: str, *, from_step: int | None = None, fork: bool = False, replace: bool = False, new_data: bool = False
    ) -> responses.Preview:
        """Shows what `retry` or `fork` would do with each recorded step. Nothing is changed.

        Args:
            task_id: The task's id.
            from_step: The `number` of the step from which the task would run again.
            fork: Whether to preview `fork` instead of `retry`.
            replace: Whether the step's result would be replaced.
            new_data: Whether the task's data would be replaced.

        Returns:
            `steps`, each with the `action` `keep`, `run_again`, `replace`, `verify` or `if_unchanged`, the children and
            dependents in `tasks`, and the totals `kept`, `run_again`, `effects_run_again`, `effects_kept`, `cost_kept`,
            `cost_run_again` and `cost_if_unchanged`.

        Raises:
            ConflictError: The task cannot be retried in its current status.
            InvalidError: The task has no step with that number, or the step's result cannot be replaced.
        """
        params = {name: "true" for name, is_set in (("fork", fork), ("replace", replace), ("new_data", new_data)) if is_set}
        params |= {} if from_step is None else {"from_step": str(from_step)}
        return cast(
            "responses.Preview",
            (await self.link.call("GET", f"/tasks/{segment(task_id)}/steps/preview", params=params)).body or {},
        )

    async def steps(self, task_id: str) -> Sequence[responses.StepShown]:
        """Returns a task's recorded steps in order, each with its `name`, `status`, and `result` or `error`.

        A step's `notes` have its timing, retries, model and tokens, and its `input` if that was recorded. The notes that only
        a replay needs are left out, because they include digests of the step's inputs. `history` returns them.

        Raises:
            NotFoundError: The task does not exist.
        """
        items: list[dict[str, Any]] = (await self._journal(task_id))["items"]
        inputs = {item["key"]: item.get("result") for item in items if is_input_row(item)}
        for item in items:
            if (key := item.get("notes", {}).get("input_key")) in inputs:
                item["notes"]["input"] = inputs[key]
            if "notes" in item:
                item["notes"] = for_display(item["notes"], STEP_NOTES)
        return [cast("responses.StepShown", item) for item in items if not is_input_row(item)]

    async def _journal(self, task_id: str) -> dict[str, Any]:
        """Returns all pages of a task's steps as one page. A row that has changed between two pages appears once."""
        rows: dict[object, Mapping[str, Any]] = {}
        after: int | None = 0
        while True:
            page = (await self.link.call("GET", f"/tasks/{segment(task_id)}/steps", params={"after": str(after)})).body
            rows |= {entry_id(row): row for row in page["items"]}
            if (after := page["next_after"]) is None:
                return {**page, "items": sorted(rows.values(), key=lambda row: row["number"])}

    async def history(self, task_id: str) -> TaskHistory:
        """Returns everything that a local replay of a task needs (see docs/guides/replay.md).

        That is the task's data, checkpoint and steps, the results of its dependencies, the keys and the session's items that
        its steps depend on, and up to 128 MiB of the blobs that these values refer to.

        Raises:
            ForbiddenError: The token has none of the scopes `submit`, `work` and `admin`.
            NotFoundError: The task does not exist.
        """
        task = await self._task(task_id)
        for _ in range(_READS_MAX):
            journal, before, task = await self._journal(task_id), task, await self._task(task_id, include="events")
            if task["revision"] == before["revision"]:
                break
        if journal.get(REDACTED):
            raise ForbiddenError(
                f"the token lacks the scope {' or '.join(REPLAY_SCOPES)}, which is needed to export, replay or rerun a task. "
                "Use a token that has one of these scopes, or a file that `taskquorum history` has written with such a token",
                code="missing_scope",
                scopes=list(REPLAY_SCOPES),
            )
        inputs: dict[str, Any] = {}
        for dependency in task["dependencies"]:
            inputs[dependency] = None
            with contextlib.suppress(NotFoundError):
                found = await self._task(dependency)
                del inputs[dependency]
                inputs[found["name"] or dependency] = found.get("result")
        reads = {key: revision for row in reversed(journal["items"]) for key, revision in row.get("read_revisions", {}).items()}
        reads |= {key: read["revision"] for key, read in journal.get("reads", {}).items()}
        keys = {}
        for key, revision in reads.items():
            with contextlib.suppress(GoneError, NotFoundError):
                params = {"tenant": task["tenant"], "revision": str(revision)}
                keys[key] = await self._value(state_path(key), params, "value") if revision else None
        journal["items"] = [row for row in journal["items"] if not is_input_row(row) or is_detail_row(row)]
        shown = {name: task[name] for name in _TASK_FIELDS if name in task}
        if _has_caught_cancellation(task):
            shown["cancel_requested"] = True
        if task["join"] and not task["attempts"]:
            shown["members"] = await self._member_ids(task_id)
        items, missing = await self._session_items_of(task, journal["items"])
        blobs = await self._contents([shown, journal, inputs, keys, items], task["tenant"])
        return TaskHistory(shown, journal, inputs, keys, blobs, items, tuple(missing))

    async def _member_ids(self, graph_id: str) -> dict[str, str]:
        """Returns the ids of a graph's tasks by name, or by a position such as `#0` for those without a name."""
        graph = await whole_task(self._value, f"/tasks/distributed/{segment(graph_id)}", {"include": "children"})
        return {child["name"] or f"#{position}": child["id"] for position, child in enumerate(graph["children"])}

    async def _session_items_of(
        self, task: Mapping[str, Any], rows: Sequence[Mapping[str, Any]]
    ) -> tuple[dict[str, Any], list[str]]:
        """Returns the items to which a turn's steps refer, by number, and descriptions of those that have changed."""
        found: dict[str, Any] = {}
        missing: list[str] = []

        async def get_page(query: Mapping[str, str]) -> Any:
            name = task.get("session") or task["forked_session"]
            return await self._value(f"/sessions/{segment(name)}/items", {**query, "tenant": task["tenant"]})

        for row in filter(session_ranges.is_range_row, rows):
            recorded = await load(self._blobs(task["tenant"]), row["result"])
            items: list[Any] = []
            with contextlib.suppress(NotFoundError):
                items = await read_items(get_page, None, recorded["after"], recorded["before"])
            if session_ranges.digest_of(items) == recorded["digest"]:
                found |= {str(number): item for number, item in enumerate(items, recorded["after"] + 1)}
            else:
                missing.append(session_ranges.describe_change(recorded))
        return found, missing

    async def _task(self, task_id: str, **params: str) -> Mapping[str, Any]:
        task: Mapping[str, Any] = await self._value(f"/tasks/distributed/{segment(task_id)}", params)
        return task

    async def _value(self, path: str, params: Mapping[str, str], member: str | None = None) -> Any:
        answer = await self.link.call("GET", path, params=params)
        return await self._loaded(answer, answer.body if member is None else answer.body[member])

    async def _contents(self, values: Any, tenant: str) -> dict[str, bytes]:
        """Downloads the blobs that the values refer to. Large results come first, because no replay works without them."""
        found = list(blobs_in(values))
        found += [held for blob in found if isinstance(blob, OffloadedValue) for held in blob.holds]
        contents: dict[str, bytes] = {}
        room = BLOB_BYTES_MAX
        for blob in sorted(found, key=lambda one: (not isinstance(one, OffloadedValue), one.size or 0)):
            if blob.sha256 not in contents and (blob.size or 0) <= room:
                with contextlib.suppress(NotFoundError, TooLargeError):
                    contents[blob.sha256] = await self._blobs(tenant).read(blob, room)
                    room -= len(contents[blob.sha256])
        return contents
