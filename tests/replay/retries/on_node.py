"""Runs generated agent loops with their retries and forks on a real node."""

from __future__ import annotations

import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from taskquorum import Agent, Client, Task, TaskState
from taskquorum.common.rewind import entry_id
from taskquorum.errors import ConflictError
from taskquorum.testing import LocalCluster
from tests.replay.retries.conversation import Conversation
from tests.replay.retries.programs import Program, Rewind
from tests.replay.retries.shop import Shop, is_asking
from tests.support.waiting import POLL_S, TIMEOUT_S

PROGRAMS_AT_ONCE: Final = 4


def run_on_node(cluster: LocalCluster, programs: Iterable[Program]) -> list[Shop]:
    shops = {program.seed: Shop(program) for program in programs}

    async def loop(ctx: Any, data: dict[str, Any]) -> Any:
        shop = shops[data["seed"]]
        return await Conversation(shop, ctx, lambda child: _task(shop.program, child)).run(data)

    agent = Agent(cluster.url, slots=2 * PROGRAMS_AT_ONCE)
    agent.add("loop", loop)
    cluster.start_agent(agent)
    try:
        with ThreadPoolExecutor(PROGRAMS_AT_ONCE) as pool:
            list(pool.map(lambda shop: _operate(cluster.client, shop), shops.values()))
    finally:
        cluster.stop_agent(agent)
    return list(shops.values())


def _task(program: Program, data: dict[str, Any]) -> Task:
    labels = {"seed": str(program.seed)}
    return Task("loop", {**data, "seed": program.seed}, retry={"max_attempts": 1}, labels=labels)


def _operate(client: Client, shop: Shop) -> None:
    task = _finish(client, shop, client.submit(_task(shop.program, {"version": 0})).id)
    for how in shop.program.rewinds:
        if task.ended and (rows := list(client.steps(task.id))):
            task = _finish(client, shop, _rewind(client, shop, task, rows, how))


def _rewind(client: Client, shop: Shop, task: TaskState, rows: list[Any], how: Rewind) -> str:
    start = how.start(rows)
    preview = client.preview_retry(task.id, from_step=start, fork=how.is_fork)
    by_id = {entry_id(row): row for row in rows}
    title = ("a fork" if how.is_fork else "a retry") + " with new data" * how.has_new_data
    # The response lists the effects with these two actions. The era must begin before the task runs again.
    kept = [by_id[entry_id(step)] for step in preview["steps"] if step["action"] in ("keep", "verify")]
    shop.begin_era(title, next(row for row in rows if row["number"] == start), kept)
    data = {"version": shop.era, "seed": shop.program.seed} if how.has_new_data else None
    return str((client.fork if how.is_fork else client.retry)(task.id, from_step=start, data=data)["id"])


def _finish(client: Client, shop: Shop, task_id: str) -> TaskState:
    """Answers the questions of the task and its descendants until it has ended, and judges it."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (task := client.get(task_id)).ended and time.monotonic() < deadline:
        for asking in client.list(status="input_required", label=f"seed={shop.program.seed}").items:
            _answer(client, shop, asking["id"])
        time.sleep(POLL_S)
    shop.judge(task.status, task.result, task.error, task.warnings)
    return task


def _answer(client: Client, shop: Shop, task_id: str) -> None:
    """Answers the question that the task shows, unless it is withdrawn first.

    That can happen between any two requests: a parent that fails cancels its children, and a replay withdraws the questions that
    it does not reach.
    """
    question = client.get(task_id).raw.get("waits_for")
    rows = list(client.steps(task_id))
    if question is None or not any(is_asking(row, question) for row in rows):
        return
    try:
        client.give_input(task_id, shop.answer(question, rows), question=question["id"])
    except ConflictError:
        is_still_open = any(one["id"] == question["id"] for one in client.get(task_id).questions)
        if is_still_open:
            raise
        shop.story.append("that answer is refused, because the question was withdrawn")
