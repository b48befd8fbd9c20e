"""Takes the list of a map, which is a long list of awaited children with one step, and returns the children's outcomes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import BATCH_ITEMS_MAX, PAYLOAD_BYTES_MAX
from taskquorum.errors import InvalidError, NotFoundError
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.steps import records
from taskquorum_server.features.steps.handlers import child_spec, show_change
from taskquorum_server.features.steps.schema import MapCallBody, MapPage, MapResultsBody
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.allowance import Allowance
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.http import problems, reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.disk import Disk
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.process.turns import paced

_call_body: Final = msgspec.json.Decoder(MapCallBody)
_results_body: Final = msgspec.json.Decoder(MapResultsBody)
_MARK_BYTES: Final = 16


def call_map(call: Call, planning: NodeContext, room: Room, disk: Disk) -> None:
    task_id = call.task_id()
    body = call.decode(_call_body)
    page = body.call.map
    disk.check()
    if len(page.marks) != _MARK_BYTES * len(page.tasks):
        raise InvalidError(f"marks must have {_MARK_BYTES} bytes for each task", field="/call/map/marks")
    estimator = normalize.CostEstimator(*call.state.task_budget(uuid_bytes(task_id)), planning)
    tasks = estimator.with_estimates(page.tasks)
    Allowance().charge_requirements("/tasks", tasks)
    specs = list(_specs(tasks, page))
    step = cmd.StepId(body.call.name, key=body.call.key, n=body.call.n)
    command = cmd.CallMap(task_id, body.epoch, body.agent_id, body.generation, step, page.size, page.first, specs)
    command.entry = records.call_entry(body.call, "/call")
    command.reads = body.read_revisions
    command.room = BATCH_ITEMS_MAX if room.has_reserve(call.request.body) else 1
    if page.continues is not UNSET:
        command.continues = cmd.StepId(page.continues.name, key=page.continues.key, n=page.continues.n)

    def on_applied(outcomes: Sequence[Outcome]) -> None:
        [outcome] = outcomes
        if outcome.refusal:
            field = re.sub(r"^/tasks/(\d+)", lambda found: f"/tasks/{page.first + int(found[1])}", outcome.field)
            raise problems.from_outcome(outcome, field or None)
        show_change(call, outcome)

    call.propose_all((command,), on_applied, call.fail)


def _specs(tasks: Sequence[TaskSubmit], page: MapPage) -> Iterator[cmd.TaskSpec]:
    """Most items differ from the previous one only in their data, and then copy its spec."""
    previous: tuple[TaskSubmit, cmd.TaskSpec] | None = None
    for at, (task, digits) in enumerate(zip(paced(tasks), page.marks.hex(" ", _MARK_BYTES).split(), strict=True)):
        mark = f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"
        if previous and len(task.task_data) <= PAYLOAD_BYTES_MAX and replace(previous[0], task_data=task.task_data) == task:
            yield replace(previous[1], id=mark, payload=task.task_data)
        else:
            previous = task, child_spec(task, mark, f"/tasks/{page.first + at}")
            yield previous[1]


def results(call: Call) -> None:
    raw = uuid_bytes(call.task_id())
    body = call.decode(_results_body)

    def show(found: tuple[int, bytes | None]) -> None:
        revision, page = found
        if page is None:
            raise NotFoundError("the task has no such step, or the step is not a map. Reload the task's steps", field="/step")
        call.json(b'%b,"bytes":%d}' % (page[:-1], len(page)), revision)

    step = body.step.name, body.step.key, body.step.n
    call.read(lambda: reads.run(call, lambda: call.state.map_results(raw, step, body.marks), show))
