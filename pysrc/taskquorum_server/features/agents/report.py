"""What an agent did, in one request: started attempts, progress, results and bids, each accepted or refused alone.

What always holds:

* An item that is malformed, too large or refused is answered with its own problem, and does not affect the others.
* All others are proposed together, and each has its outcome in the answer: an agent repeats a report without an answer.
* Of one attempt the start comes before its progress, and that before its result. A prefetched one follows the result that freed
  its slot.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Annotated, Any, Final, TypeVar

import msgspec
from msgspec import Meta, Struct

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum.errors import ProblemError
from taskquorum_server._http import json_parts, pack_uuids
from taskquorum_server._native import TaskStatus
from taskquorum_server.auth import tenancy
from taskquorum_server.features.agents.polls import (
    bid_of,
    complete_command,
    progress_command,
    result_command,
)
from taskquorum_server.features.agents.registration import check_registered
from taskquorum_server.features.agents.schema import Bid, Held, TaskFinished
from taskquorum_server.features.agents.stream_schema import ReportBody, ReportedProgress
from taskquorum_server.features.tasks import planning
from taskquorum_server.features.tasks.planning import Result
from taskquorum_server.http import problems
from taskquorum_server.http.bodies import check_text, decode
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import AgentEpoch
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.node.protocol import Native

T = TypeVar("T")
Key = tuple[str | None, int | None]
Position = int | ProblemError
"""Where an item's command stands among the proposed ones, or why it has none."""


class _Finished(TaskFinished, forbid_unknown_fields=True):
    task_id: str


class _ReportBody(ReportBody, forbid_unknown_fields=True):
    results: Annotated[list[_Finished], Meta(max_length=BATCH_ITEMS_MAX)] = msgspec.field(default_factory=list)  # type: ignore[assignment]


_report: Final = msgspec.json.Decoder(_ReportBody)
_strict: Final = msgspec.json.Decoder(ReportBody)
"""Says what is wrong with a result's task id; `pack_uuids` takes a tenth of its time."""


# ---- reading -----------------------------------------------------------------------------------


class Refused(Struct):
    """An item that could not be read; its names as far as they could."""

    task_id: str | None
    epoch: int | None
    problem: ProblemError


class Report(Struct):
    agent_epoch: int
    begun: Sequence[Held | Refused]
    results: Sequence[TaskFinished | Refused]
    progress: Sequence[ReportedProgress | Refused]
    bids: Sequence[Bid | Refused]


class _Frame(Struct, forbid_unknown_fields=True):
    """A report without its items."""

    agent_epoch: AgentEpoch


class _ItemIds(Struct):
    task_id: str | None = None
    epoch: int | None = None


_frame: Final = msgspec.json.Decoder(_Frame)
_ids_decoder: Final = msgspec.json.Decoder(_ItemIds)
_ITEMS: Final[dict[str, msgspec.json.Decoder[Any]]] = {
    "begun": msgspec.json.Decoder(Held),
    "results": msgspec.json.Decoder(TaskFinished),
    "progress": msgspec.json.Decoder(ReportedProgress),
    "bids": msgspec.json.Decoder(Bid),
}
_MEMBER = re.compile(rb'\s*"(\w*)"\s*:')


def read(call: Call) -> Report:
    """The body, whole if it is as it should be, else item by item. Raises ProblemError when not even its frame can be read."""
    try:
        body: ReportBody = call.decode(_report)
        if pack_uuids([item.task_id for item in body.results]) is None:
            body = call.decode(_strict)
    except ProblemError:
        report = _read_parts(call.request.body)
        if report is None:
            raise
        return report
    return Report(body.agent_epoch, body.begun, body.results, body.progress, body.bids)


def _read_parts(body: bytes) -> Report | None:
    """None when the report as a whole is to blame."""
    items: dict[str, list[Any]] = {name: [] for name in _ITEMS}
    frame = []
    for member in json_parts(body) or ():
        matched = _MEMBER.match(member)
        name = matched[1].decode() if matched else ""
        if matched is None or name not in _ITEMS:
            frame.append(member)
            continue
        value = member[matched.end() :]
        parts = json_parts(value)
        if parts is None or len(parts) > BATCH_ITEMS_MAX or not value.lstrip().startswith(b"["):
            return None
        items[name] = [_read_item(part, _ITEMS[name], f"/{name}/{index}") for index, part in enumerate(parts)]
    text = b"{" + b",".join(frame) + b"}"
    try:
        check_text(text)
        return Report(decode(_frame, text).agent_epoch, **items)
    except ProblemError:
        return None


def _read_item(text: bytes, decoder: msgspec.json.Decoder[Any], where: str) -> Any:
    try:
        check_text(text, where)
        return decode(decoder, text, where)
    except ProblemError as problem:
        read_problem = problem
    try:
        ids = _ids_decoder.decode(text)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        ids = _ItemIds()
    return Refused(ids.task_id, ids.epoch, read_problem)


# ---- commands ----------------------------------------------------------------------------------


class Commands:
    """A report's commands in the order in which they are to be applied, and where each item's stands."""

    def __init__(self, native: Native, agent_id: str, report: Report) -> None:
        self.proposed: list[cmd.Command] = []
        self.results_at: dict[int, int] = {}
        """Position of a result by that of its command."""
        self.begun: dict[int, Position] = {}
        self.progress: dict[int, Position] = {}
        self.results: dict[int, Position] = {}
        self.bids: dict[int, Position] = {}
        self._native = native
        self._agent_id = agent_id
        self._report = report
        prefetched = self._add_running()
        self._add_bids()
        for index, item in enumerate(report.results):
            if prefetched:
                for add in prefetched.pop((item.task_id, item.epoch), ()):
                    add()
            self._add_result(index, item)
        for deferred in prefetched.values():
            for add in deferred:
                add()

    def _add_running(self) -> dict[Key, list[Callable[[], None]]]:
        """Adds starts and progress; returns functions that add those of prefetched attempts, which follow the result that
        freed their slot."""
        prefetched: dict[Key, list[Callable[[], None]]] = {}
        for items, add_item in ((self._report.begun, self._add_start), (self._report.progress, self._add_progress)):
            for index, item in enumerate(items):
                if isinstance(item, Refused) or not self._is_prefetched(item):
                    add_item(index)
                else:
                    prefetched.setdefault((item.task_id, item.epoch), []).append(partial(add_item, index))
        return prefetched

    def _is_prefetched(self, item: Held | ReportedProgress) -> bool:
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
        def make(item: ReportedProgress) -> cmd.Command:
            command = progress_command(self._agent_id, item.task_id, item, f"/progress/{index}")
            command.sequence = item.sequence
            return command

        self.progress[index] = self._add(self._report.progress[index], make)

    def _add_result(self, index: int, item: TaskFinished | Refused) -> None:
        self.results_at[len(self.proposed)] = index
        self.results[index] = self._add(item, lambda item: result_command(self._agent_id, item, f"/results/{index}"))

    def _add_bids(self) -> None:
        """One command for all: they are weighed together."""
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


# ---- the request -------------------------------------------------------------------------------


def report(call: Call) -> None:
    """The handler of `POST /agents/{id}/report`: one proposal for all that is good, one answer."""
    agent_id, body = call.name("id"), read(call)
    check_registered(call, agent_id, body.agent_epoch, lambda: _propose(call, agent_id, body))


def _propose(call: Call, agent_id: str, body: Report) -> None:
    commands = Commands(call.services.state, agent_id, body)

    def propose(refusals: Sequence[ProblemError | None]) -> None:
        allowed = [index for index, problem in enumerate(refusals) if problem is None]

        def on_applied(outcomes: Sequence[Outcome]) -> None:
            planning.complete_plans(call, outcomes, completion, on_complete, call.fail)

        def completion(index: int) -> planning.Completion:
            result = commands.results_at[allowed[index]]
            item, where = body.results[result], f"/results/{result}/result"
            assert isinstance(item, TaskFinished)
            return complete_command(agent_id, item.task_id, item, where), where

        def on_complete(results: Sequence[Result]) -> None:
            results_left = iter(results)
            _answer(call, body, commands, [problem or next(results_left) for problem in refusals])

        if allowed:
            call.services.node.propose([commands.proposed[index] for index in allowed], on_applied, call.fail)
        else:
            on_complete(())

    tenancy.authorize_commands(call, commands.proposed, propose)


def _answer(call: Call, body: Report, commands: Commands, results: Sequence[Result]) -> None:
    def items_answer(items: Sequence[Any], positions: Mapping[int, Position]) -> Iterator[dict[str, Any]]:
        for index, item in enumerate(items):
            position = positions[index]
            epoch = item.round if isinstance(item, Bid) else item.epoch
            result = position if isinstance(position, ProblemError) else results[position]
            if isinstance(result, Outcome) and not result.refusal:
                answer_item = {"task_id": item.task_id, "epoch": epoch, "accepted": True}
                if result.conflict:
                    answer_item["conflict"] = result.conflict
            else:
                problem = problems.from_outcome(result) if isinstance(result, Outcome) else result
                answer_item = {"task_id": item.task_id, "epoch": epoch, "accepted": False, "problem": problems.document(problem)}
            yield answer_item

    answer = {
        "begun": list(items_answer(body.begun, commands.begun)),
        "results": list(items_answer(body.results, commands.results)),
        "progress": list(items_answer(body.progress, commands.progress)),
    }
    if body.bids:
        answer["bids"] = list(items_answer(body.bids, commands.bids))
    revision = max((result.revision for result in results if isinstance(result, Outcome)), default=0)
    call.object(answer, revision or None)
