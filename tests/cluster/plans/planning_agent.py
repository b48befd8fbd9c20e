"""The supervisor or the worker of test_plan_kills.py: `planning_agent.py ROLE SERVERS FOLDER`.

After each paid call has been recorded, the task creates the file `NAME.reached`, and waits until `NAME.released` exists.
"""

import asyncio
import sys
from pathlib import Path

from taskquorum import Agent, Dag, GraphFailed, TaskFailed
from taskquorum.common.process import die_with_parent

PLANS = [
    [("a", "port", {"file": "a"}, ["b"]), ("b", "port", {"file": "b"}, ["a"])],
    [("a", "prot", {"file": "a"}, [])],
    [("a", "port", {"file": 1}, [])],
    [("a", "port", {"file": "a"}, []), ("b", "port", {"file": "bad"}, ["a"])],
    [("b", "port", {"file": "b"}, ["a"])],
]
POLLS_MAX = 6_000

role, servers, folder = sys.argv[1], sys.argv[2], Path(sys.argv[3])


def pay(name):
    with (folder / "calls").open("a") as calls:
        calls.write(f"{name}\n")


def ask_model(problems):
    pay(f"plan{len(problems)}")
    return [dict(zip(("name", "task_type", "data", "dependencies"), row, strict=True)) for row in PLANS[len(problems)]]


async def pause(name):
    (folder / f"{name}.reached").touch()
    for _ in range(POLLS_MAX):
        if (folder / f"{name}.released").exists():
            return
        await asyncio.sleep(0.02)


async def migrate(ctx, goal):
    types = await ctx.task_types(["port"])
    problems = []
    done = {}
    for _ in range(6):
        plan = await ctx.step("plan", ask_model, problems)
        await pause(f"plan{len(problems)}")
        try:
            return await ctx.call(Dag.from_plan(plan, types=types, completed=done))
        except GraphFailed as error:
            problems.append(error.message)
            done |= error.completed
    raise TaskFailed("no_plan", problems[-1], retryable=False)


async def port(ctx, data):
    await ctx.step("model", pay, data["file"])
    await pause(data["file"])
    if data["file"] == "bad":
        raise TaskFailed("no_file", retryable=False)
    return [data["file"], *ctx.inputs]


die_with_parent()
agent = Agent(servers, strict_replay=True, drain_grace_s=0)
agent.task(migrate if role == "supervisor" else port)
agent.run()
