"""Runs a generated agent loop with its retries against in-memory journals, in virtual time and with crashes."""

from __future__ import annotations

import ast
import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, Final

from taskquorum.common import rewind
from taskquorum.testing.memory_task import ENDED, MemoryTask
from tests.replay import programs as trees
from tests.replay.driver import Plan, Run, SimulatedAgent
from tests.replay.retries.conversation import Conversation
from tests.replay.retries.programs import Program, Rewind
from tests.replay.retries.shop import Shop
from tests.replay.sdks import Sdk, TaskFunction
from tests.replay.virtual_loop import Stuck
from tests.replay.world import TASK_ID, TASK_PATH, World

RUNS_WITH_CRASHES: Final = 4
EVENTS_MAX: Final = 500


class _TaskWithDoubts(MemoryTask):
    """Lists the effects that its ancestors have put in doubt. Those of dropped children are left to the real node."""

    effects_in_doubt: tuple[Mapping[str, str], ...] = ()

    def assign(self) -> dict[str, Any]:
        return {**super().assign(), "effects_in_doubt": self.effects_in_doubt}


class _World(World):
    """Leaves children and questions to `Lineage`."""

    def __init__(self, program: trees.Program) -> None:
        super().__init__(program)
        self.task = _TaskWithDoubts(self.time, TASK_ID)
        self.task.store.max_attempts = 1
        self.calls: dict[rewind.EntryId, Mapping[str, Any]] = {}

    def request(self, method: str, path: str, body: Any, query: Mapping[str, str]) -> Any:
        for call in (body or {}).get("calls", ()):
            self.calls[rewind.entry_id(call)] = call
        return self.task.request(method, path, body, query)


class _TaskRun(Run):
    world: _World

    def __init__(self, lineage: Lineage, data: Mapping[str, Any]) -> None:
        super().__init__(trees.Program(lineage.shop.program.seed, frozenset(), trees.Node("step", "0"), None), lineage.plan)
        self.world = _World(self.program)
        self.attempt_at_point = lineage.points
        self.shop = lineage.shop
        self.data = dict(data)

    def function_for(self, agent: SimulatedAgent, task_class: Callable[..., Any]) -> TaskFunction:
        async def function(ctx: Any, _: Any) -> Any:
            return await Conversation(self.shop, ctx, lambda data: task_class("child", data)).run(self.data)

        return function


class Lineage:
    """A task with its children and its retries. They run one attempt at a time, and share the numbers of the crash points."""

    def __init__(self, program: Program, sdk: Sdk, plan: Plan) -> None:
        self.shop = Shop(program)
        self.plan = plan
        self.points: list[int] = []
        self._sdk = sdk

    def run(self) -> Lineage:
        run = _TaskRun(self, {"version": 0})
        try:
            self._finish_and_judge(run)
            for one in self.shop.program.rewinds:
                if run.world.task.store.rows:
                    self._rewind(run, one)
                    self._finish_and_judge(run)
        except Stuck as stuck:
            self.shop.faults.append(str(stuck))
        return self

    def _finish_and_judge(self, run: _TaskRun) -> None:
        self._finish(run)
        task = run.world.task
        conversation = ast.literal_eval(run.result) if task.status == "completed" else None
        self.shop.judge(task.status, conversation, run.error, task.store.warnings)

    def _finish(self, run: _TaskRun) -> None:
        task = run.world.task
        for _ in range(EVENTS_MAX):
            if task.advance() in ENDED:
                return
            if task.status == "ready":
                SimulatedAgent(run, self._sdk, last_attempt=task.attempt + 1).live()
            elif task.open_questions:
                question = task.open_questions[0]
                task.answer(question, self.shop.answer(question, task.store.shown_rows))
            elif task.store.open_calls:
                self._run_child(run, next(iter(task.store.open_calls)))
            elif (due := task.next_due()) is not None:
                run.world.catch_up(due + 0.001)
        raise Stuck(f"the task is still {task.status}")

    def _run_child(self, parent: _TaskRun, entry: rewind.EntryId) -> None:
        call = parent.world.calls[entry]
        child = _TaskRun(self, call["task"]["task_data"])
        child.world.task.effects_in_doubt = (*parent.world.task.effects_in_doubt, *call.get("effects_in_doubt", ()))
        self._finish(child)
        outcome = {"status": "failed", "error": child.error} if child.error else {"status": "completed", "result": None}
        parent.world.task.store.end_call(entry, outcome)

    def _rewind(self, run: _TaskRun, how: Rewind) -> None:
        task = run.world.task
        rows = dict(task.store.rows)
        start = rewind.numbered(rows, how.start(list(rows.values())))
        undone = set(rewind.rewound(rows, start))
        previewed = rewind.actions(rows, undone, has_returned=task.status == "completed", keeps_waits=False)
        run.data["version"] += how.has_new_data
        body = {"from_step": rows[start]["number"]} | ({"task_data": run.data} if how.has_new_data else {})
        response = task.request("POST", f"{TASK_PATH}/retry", body)
        kept = {entry for entry, action in previewed.items() if action == "keep"} | set(map(rewind.entry_id, response["kept"]))
        self.shop.begin_era("a retry" + " with new data" * how.has_new_data, rows[start], [rows[entry] for entry in kept])


def runs_of(program: Program, sdk: Sdk) -> Iterator[Lineage]:
    """Yields the run without crashes, and then runs with one or two crashes."""
    undisturbed = Lineage(program, sdk, Plan()).run()
    yield undisturbed
    chance = random.Random(program.seed)
    for number in range(RUNS_WITH_CRASHES):
        points = chance.sample(range(1, len(undisturbed.points) + 2), 1 + number % 2)
        yield Lineage(program, sdk, Plan(dict.fromkeys(points, "crash"))).run()


def without_rewinds(program: Program) -> Program:
    """Returns the program as it would run if nothing failed and nobody retried it."""
    return replace(program, eras=(replace(program.eras[0], failing_round=None),), rewinds=())
