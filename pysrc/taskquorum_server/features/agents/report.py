"""Applies the starts, progress, results and bids that an agent sends in a report or in a poll.

Invariants:
* In a report, an item that is malformed, too large or rejected gets its own error and does not affect the other items.
* All other items are proposed together, and the response has an outcome for each. If the agent gets no response, it resends them.
* An attempt's start is applied before its progress, and its progress before its result. A prefetched attempt is started after the
  result that freed its slot.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from typing import Any, TypeVar

from msgspec import UNSET, Struct

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import ProblemError
from taskquorum_server._native import StateReader, TaskStatus
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents import report_body
from taskquorum_server.features.agents.commands import bid_of, complete_command, progress_command, result_command
from taskquorum_server.features.agents.registration import check_registered
from taskquorum_server.features.agents.report_body import Refused, Report
from taskquorum_server.features.agents.schema import Bid, Held, TaskFinished, TaskProgress
from taskquorum_server.features.agents.stream_schema import ReportedProgress
from taskquorum_server.features.tasks import planning
from taskquorum_server.features.tasks.planning import Result
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Failed, Outcome
from taskquorum_server.process.turns import paced, paced_runs

T = TypeVar("T")
Key = tuple[str | None, int | None]
Position = int | ProblemError
"""The index of an item's command in the list of proposed commands, or the error that prevented the command."""


class ItemAnswer(Struct, omit_defaults=True, gc=False):
    """The response to one item of a report."""

    task_id: str | None
    epoch: int | None
    accepted: bool
    conflict: str = ""
    problem: dict[str, Any] | None = None


class Commands:
    """The commands of one report in the order in which they must be applied, with the index of each item's command."""

    def __init__(self, native: StateReader, agent_id: str, report: Report) -> None:
        self.proposed: list[cmd.Command] = []
        self.begun: dict[int, Position] = {}
        self.progress: dict[int, Position] = {}
        self.results: dict[int, Position] = {}
        self.bids: dict[int, Position] = {}
        self._native = native
        self._agent_id = agent_id
        self._report = report
        prefetched = self._add_running()
        if report.bids:
            self._add_bids()
        self._add_results(prefetched)
        for deferred in prefetched.values():
            for add in deferred:
                add()

    @cached_property
    def _results_at(self) -> dict[int, int]:
        """Maps the index of a command to the index of its result in the report."""
        return {position: index for index, position in self.results.items() if isinstance(position, int)}

    def first_problem(self) -> ProblemError | None:
        """Returns the error of the first item that could not be converted to a command."""
        positions = (*self.progress.values(), *self.bids.values(), *self.results.values())
        return next((position for position in positions if isinstance(position, ProblemError)), None)

    def apply(
        self,
        call: Call,
        context: NodeContext,
        refusals: Sequence[ProblemError | None],
        then: Callable[[Sequence[Result]], None],
        failed: Failed,
    ) -> None:
        """Proposes the commands whose entry in `refusals` is None, and calls `then` with a result for every command."""
        allowed: Sequence[int] = range(len(refusals))
        commands = self.proposed
        are_all_allowed = not any(refusals)
        if not are_all_allowed:
            allowed = [position for position in allowed if refusals[position] is None]
            commands = [commands[position] for position in allowed]

        def on_applied(outcomes: Sequence[Outcome]) -> None:
            planning.complete_plans(call, context, outcomes, completion, on_complete, failed)

        def completion(member: int) -> planning.Completion:
            index = self._results_at[allowed[member]]
            item = self._report.results[index]
            where = f"/results/{index}/result"
            assert isinstance(item, TaskFinished)
            return complete_command(self._agent_id, item.task_id, item, where), where

        def on_complete(results: Sequence[Result]) -> None:
            results_left = iter(results)
            then(results if are_all_allowed else [problem or next(results_left) for problem in refusals])

        if allowed:
            call.node.propose(commands, on_applied, failed)
        else:
            on_complete(())

    def _add_running(self) -> dict[Key, list[Callable[[], None]]]:
        """Adds the commands that record the start and progress of running attempts.

        A prefetched attempt can only start after the result of the previous task in its slot. Its commands are therefore not
        added yet. Instead, this returns functions that add them, keyed by (task id, epoch).
        """
        prefetched: dict[Key, list[Callable[[], None]]] = {}
        for items, add_item in ((self._report.begun, self._add_start), (self._report.progress, self._add_progress)):
            for index, item in enumerate(paced(items)):
                if isinstance(item, Refused) or not self._is_prefetched(item):
                    add_item(index)
                else:
                    prefetched.setdefault((item.task_id, item.epoch), []).append(partial(add_item, index))
        return prefetched

    def _is_prefetched(self, item: Held | TaskProgress) -> bool:
        _, status, epoch = self._native.task_status(uuid_bytes(item.task_id))
        return status == TaskStatus.READY and epoch + 1 == item.epoch

    def _add(self, item: T | Refused, make: Callable[[T], cmd.Command]) -> Position:
        if isinstance(item, Refused):
            return item.problem
        try:
            command = make(item)
        except ProblemError as problem:
            return problem
        self.proposed.append(command)
        return len(self.proposed) - 1

    def _add_start(self, index: int) -> None:
        self.begun[index] = self._add(self._report.begun[index], lambda item: cmd.Start(item.task_id, item.epoch, self._agent_id))

    def _add_progress(self, index: int) -> None:
        def make(item: TaskProgress) -> cmd.Command:
            command = progress_command(self._agent_id, item.task_id, item, f"/progress/{index}")
            item.log = []  # Free the log lines now. Freeing them all at the end of a large request would block the event loop.
            if item.starts_in_ms is not UNSET:
                command.starts_in_ms = item.starts_in_ms
            if isinstance(item, ReportedProgress):
                command.sequence = item.sequence
            return command

        self.progress[index] = self._add(self._report.progress[index], make)

    def _add_results(self, prefetched: dict[Key, list[Callable[[], None]]]) -> None:
        """Adds the results. The commands in `prefetched` for an attempt are removed from it, and added before its result."""
        items = self._report.results
        proposed = self.proposed
        positions = self.results
        for indexes in paced_runs(range(len(items))):
            for index in indexes:
                item = items[index]
                if prefetched:
                    for add in prefetched.pop((item.task_id, item.epoch), ()):
                        add()
                try:
                    if isinstance(item, Refused):
                        raise item.problem
                    proposed.append(result_command(self._agent_id, item, index))
                    positions[index] = len(proposed) - 1
                except ProblemError as problem:
                    positions[index] = problem.with_traceback(None)

    def _add_bids(self) -> None:
        """Adds all bids as a single command, because they are evaluated together."""
        bids = []
        for index, item in enumerate(self._report.bids):
            try:
                if isinstance(item, Refused):
                    raise item.problem
                bids.append(bid_of(item, index))
                self.bids[index] = len(self.proposed)
            except ProblemError as problem:
                self.bids[index] = problem
        if bids:
            self.proposed.append(cmd.PlaceBids(self._agent_id, self._report.agent_epoch, bids))


def report(call: Call, context: NodeContext) -> None:
    """The handler of `POST /agents/{id}/report`."""
    agent_id = call.name("id")
    body = report_body.read(call)

    def propose() -> None:
        commands = Commands(call.state, agent_id, body)
        answer = partial(_answer, call, body, commands)
        tenancy.authorize_commands(
            call, commands.proposed, lambda refusals: commands.apply(call, context, refusals, answer, call.fail)
        )

    check_registered(call, agent_id, body.agent_epoch, propose)


def _answer(call: Call, body: Report, commands: Commands, results: Sequence[Result]) -> None:
    answer = {
        "begun": item_answers(body.begun, commands.begun, results),
        "results": item_answers(body.results, commands.results, results),
        "progress": item_answers(body.progress, commands.progress, results),
    }
    if body.bids:
        answer["bids"] = item_answers(body.bids, commands.bids, results)
    call.object(answer, newest_revision(results))


def item_answers(items: Sequence[Any], positions: Mapping[int, Position], results: Sequence[Result]) -> list[ItemAnswer]:
    """Returns a response entry for each item in one list of an agent's report, saying whether the item was accepted."""
    answers = []
    for indexes in paced_runs(range(len(items))):
        for index in indexes:
            item = items[index]
            position = positions[index]
            epoch = item.round if type(item) is Bid else item.epoch
            result = results[position] if isinstance(position, int) else position
            if not isinstance(result, ProblemError) and not result.refusal:
                answers.append(ItemAnswer(item.task_id, epoch, True, result.conflict))
            else:
                problem = result if isinstance(result, ProblemError) else problems.from_outcome(result)
                answers.append(ItemAnswer(item.task_id, epoch, False, problem=problems.document(problem)))
    return answers


def newest_revision(results: Sequence[Result]) -> int | None:
    return max([result.revision for result in results if not isinstance(result, ProblemError)], default=0) or None
