"""The methods of `AsyncClient` for schedules."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, cast

from taskquorum import responses
from taskquorum.client.base import ClientBase
from taskquorum.client.mistakes import spec_to_wire
from taskquorum.client.task import Dag, Submitted, Task, rfc3339
from taskquorum.client.transport import Answer
from taskquorum.common.durations import seconds
from taskquorum.common.ids import uuid7
from taskquorum.common.urls import segment


class ScheduleCalls(ClientBase):
    """Methods for schedules, which submit a task at recurring times (docs/guides/schedules.md)."""

    async def put_schedule(
        self,
        name: str,
        spec: Task | Dag,
        *,
        cron: str | None = None,
        every: float | timedelta | None = None,
        timezone: str = "UTC",
        overlap: Literal["skip", "queue", "cancel"] | None = None,
        catch_up: float | timedelta | None = None,
    ) -> responses.ScheduleShown:
        """Creates or replaces a schedule, and returns it. A paused schedule stays paused.

        Args:
            name: The schedule's name.
            spec: The task or graph to submit.
            cron: A cron expression, such as `30 2 * * *`. Pass either this or `every`.
            every: The interval, in seconds or as a `timedelta`.
            timezone: The IANA time zone of `cron`, such as `Europe/Berlin`.
            overlap: The action to take if the previous run has not finished. By default, the run starts after that one.
            catch_up: How late a missed run may still start, in seconds or as a `timedelta`. By default, there is no limit.
        """
        if (cron is None) == (every is None):
            raise TypeError('put_schedule() needs either cron or every, as in cron="30 2 * * *" or every=timedelta(minutes=5)')
        times = {"cron": cron} if every is None else {"every_ms": _to_ms(every, "every")}
        options: dict[str, Any] = {"timezone": str(timezone)}
        if overlap is not None:
            options["overlap"] = overlap
        if catch_up is not None:
            options["catch_up_ms"] = _to_ms(catch_up, "catch_up")
        return cast(
            "responses.ScheduleShown",
            await self._documents().put("schedules", name, {"task": spec_to_wire(spec, "put_schedule"), **times, **options}),
        )

    async def schedule(self, name: str) -> responses.ScheduleShown:
        """Returns a schedule with `paused`, `next_at`, `last_at`, `last_task_id`, `last_error`, `owed` and `dropped`.

        Raises:
            NotFoundError: The schedule does not exist.
        """
        return cast("responses.ScheduleShown", await self._documents().get("schedules", name))

    async def schedules(self) -> Sequence[responses.ScheduleShown]:
        """Returns all schedules of the tenant, sorted by name."""
        items: list[responses.ScheduleShown] = []
        cursor: str | None = None
        while True:
            body = (await self._documents().list("schedules", cursor)).body
            items += body["items"]
            if not (cursor := body.get("next_cursor")):
                return items

    async def delete_schedule(self, name: str) -> None:
        """Deletes a schedule. Its unfinished runs continue. Raises NotFoundError if it does not exist."""
        await self._documents().delete("schedules", name)

    async def pause_schedule(self, name: str) -> responses.ScheduleShown:
        """Stops a schedule from submitting tasks, and returns it. Its unfinished runs continue."""
        shown: responses.ScheduleShown = (await self._on_schedule(name, "pause")).body
        return shown

    async def resume_schedule(self, name: str) -> responses.ScheduleShown:
        """Resumes a paused schedule at its next due time, and returns it. The due times in between are skipped."""
        shown: responses.ScheduleShown = (await self._on_schedule(name, "resume")).body
        return shown

    async def run_schedule(self, name: str, *, due_at: datetime | str | None = None) -> Submitted:
        """Submits an extra run of a schedule, even if it is paused. The run starts when the earlier runs have finished.

        Args:
            name: The schedule's name.
            due_at: The time that the run receives as `ctx.due_at`, to make up for a missed run. The default is now.
        """
        answer = await self._on_schedule(name, "run", {"id": uuid7()} | ({} if due_at is None else {"due_at": rfc3339(due_at)}))
        return Submitted.from_wire(answer.body, answer.revision)

    async def _on_schedule(self, name: str, verb: str, body: Mapping[str, Any] | None = None) -> Answer:
        path = f"/schedules/{segment(name)}/{verb}"
        params = self._tenant_params(None)
        return await self.link.call("POST", path, json=body, params=params, safe=True)


def _to_ms(duration: float | timedelta, name: str) -> int:
    if not isinstance(duration, int | float | timedelta):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, got {duration!r:.100}")
    return round(seconds(duration) * 1000)
