"""Renews the budgets whose period has ended, while this node is the leader."""

from __future__ import annotations

import logging
import time
from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from taskquorum.errors import InvalidError
from taskquorum_server.features.schedules.calendars import zone_named
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node, Outcome

LOG = logging.getLogger("taskquorum.budgets")

RENEWAL_CHECK_S: Final = 1.0
RENEWED_MAX: Final = 500
"""Maximum number of budgets that one proposal renews."""


def period_end_us(period: str, timezone: str, now_s: float) -> int:
    """Returns the next midnight, Monday or first of the month in a time zone. Raises InvalidError if the zone is unknown."""
    zone = zone_named(timezone)
    today = datetime.fromtimestamp(now_s, zone).date()
    if period == "month":
        day = (today.replace(day=1) + timedelta(days=32)).replace(day=1)
    else:
        day = today + timedelta(days=7 - today.weekday() if period == "week" else 1)
    return int(datetime(day.year, day.month, day.day, tzinfo=zone).timestamp()) * 1_000_000


class _Portion(NamedTuple):
    commands: list[cmd.ResetBudget]
    last: tuple[str, str] | None
    """The tenant and name after which the next portion starts, or None if this is the last portion."""


class Renewals:
    """Looks for due budgets once in each minute, because every period ends on a full minute."""

    def __init__(self, node: Node, loop: AbstractEventLoop, clock: Callable[[], float] = time.time) -> None:
        self._node = node
        self._loop = loop
        self._clock = clock
        self._checked_minute: float | None = None
        self._is_busy = False
        """True during a pass over the budgets, which renews one portion after the other."""

    def check(self) -> None:
        minute = self._clock() // 60
        if not self._node.is_leader:
            self._checked_minute = None
        elif self._checked_minute != minute and not self._is_busy:
            self._scan(("", ""))
            self._checked_minute = minute

    def _scan(self, after: tuple[str, str]) -> None:
        self._is_busy = True
        try:
            scan = self._loop.run_in_executor(None, self._portion, after, self._clock())
        except Exception:
            self._give_up()
            raise
        scan.add_done_callback(self._propose)

    def _portion(self, after: tuple[str, str], now_s: float) -> _Portion:
        due = self._node.native.due_budgets(int(now_s * 1e6), after, RENEWED_MAX)
        commands = []
        for tenant, name, revision, period, timezone in due:
            try:
                next_us = period_end_us(period, timezone, now_s)
            except InvalidError:
                LOG.error("budget %r cannot renew, because this node lacks the time zone %r. Upgrade tzdata", name, timezone)
                continue
            commands.append(cmd.ResetBudget(tenant, name, next_wall_us=next_us, condition=cmd.KeyCondition(revision=revision)))
        return _Portion(commands, due[-1][:2] if len(due) == RENEWED_MAX else None)

    def _propose(self, scan: Future[_Portion]) -> None:
        if scan.cancelled() or scan.exception() is not None:
            self._give_up()
            return
        portion = scan.result()

        def on_applied(outcomes: Sequence[Outcome]) -> None:
            if any(outcome.refusal for outcome in outcomes):
                self._checked_minute = None  # A budget has changed since the scan, so another pass follows this one.
            if portion.last is not None and self._node.is_leader:
                self._scan(portion.last)
            else:
                self._is_busy = False

        if portion.commands:
            self._node.propose(portion.commands, on_applied, lambda problem: self._give_up())
        else:
            on_applied(())

    def _give_up(self) -> None:
        """Ends the pass, so that the next check starts a new one."""
        self._checked_minute = None
        self._is_busy = False
