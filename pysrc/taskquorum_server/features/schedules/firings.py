"""Builds the command that fires a schedule."""

from __future__ import annotations

import logging
from typing import Final, NamedTuple

import msgspec
from msgspec import UNSET

from taskquorum.errors import ProblemError
from taskquorum_server.features.schedules import calendars, missed_runs
from taskquorum_server.features.schedules.due_times import Due
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.decompose import PlanningContext
from taskquorum_server.node import commands as cmd

LOG: Final = logging.getLogger("taskquorum.schedules")
ERROR_MAX: Final = 1_000
"""Maximum length, in characters, of a schedule's stored error."""


class Circumstances(NamedTuple):
    now_us: int
    released_us: int
    """The time at which the cluster's restore was confirmed, or 0. No due time up to it gets a run."""
    can_owe: bool
    """False until all nodes have been upgraded."""
    context: PlanningContext | None


def firing(item: Due, now: Circumstances, task_id: str | None = None, refusal: str = "") -> cmd.FireSchedule:
    """Returns the command that starts the schedule's oldest due run, if there is one, and sets the next due time.

    `task_id` overrides the id derived from the due time. With `refusal`, the reason why the run was rejected, it is dropped.
    """
    command = cmd.FireSchedule(item.tenant, item.name, item.revision, item.due_us, 0)
    command.first_owed_wall_us = item.owed_us[0] if item.owed_us else 0
    try:
        run_us = _choose_run(item, now, command)
        if run_us and refusal:
            _drop_run(command, refusal)
        elif run_us:
            own_id = task_id or calendars.task_id(item.tenant, item.name, run_us)
            submit = normalize.submit(calendars.task_body(item.schedule, item.tenant, own_id), "", now.context).command
            assert isinstance(submit, cmd.Submit)
            command.submit = submit
    # The stored schedule can become invalid, for example if its template was deleted, or if it was validated by an earlier
    # release or against another time zone database.
    except ProblemError as problem:
        _drop_run(command, describe(problem))
        LOG.error(
            "schedule %s (tenant %s) skipped a run because its task could not be built: %s", item.name, item.tenant, command.error
        )
    return command


def describe(problem: ProblemError) -> str:
    return f"{problem.code}: {problem.detail}"[:ERROR_MAX]


def _choose_run(item: Due, now: Circumstances, command: cmd.FireSchedule) -> int:
    """Fills in what the schedule owes and drops. Returns the due time of the run to start, or 0."""
    schedule = missed_runs.chosen_options(item.schedule)
    if schedule.overlap is UNSET and not now.can_owe:
        schedule = msgspec.structs.replace(
            schedule, overlap="skip", catch_up_ms=schedule.catch_up_ms or missed_runs.ALWAYS_SENT[1]
        )
    is_from_backup = (command.first_owed_wall_us or item.due_us) <= now.released_us
    if schedule.overlap is not UNSET and not item.owed_us and not is_from_backup:
        command.overlap = schedule.overlap
        found = missed_runs.next_run(schedule, item.due_us, now.now_us)
    else:
        command.overlap = "owe"
        due_us = max(item.due_us, calendars.next_due_us(schedule, now.released_us)) if is_from_backup else item.due_us
        found = missed_runs.debt(schedule, [] if is_from_backup else item.owed_us, due_us, now.now_us)
        command.owed_wall_us = found.owed_us
        if found.dropped and schedule.catch_up_ms is UNSET and calendars.is_at_most_hourly(schedule):
            command.error = (
                f"runs_dropped: the schedule owed more than {missed_runs.OWED_MAX} runs, and has dropped the oldest "
                f"{found.dropped}. Start those that you need with `taskquorum schedule run --due-at`"
            )
    command.next_wall_us, command.dropped = found.next_us, found.dropped
    return found.owed_us[0] if found.owed_us else 0


def _drop_run(command: cmd.FireSchedule, reason: str) -> None:
    command.owed_wall_us = command.owed_wall_us[1:]
    command.dropped += 1
    command.error = reason
