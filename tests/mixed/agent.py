"""An agent that runs the generated jobs. Its arguments are the servers, its id, its node, its slowness and a directory."""

import asyncio
import contextlib
import math
import sys
from collections import Counter
from datetime import UTC, datetime, timedelta
from pathlib import Path

from taskquorum import Agent, AsyncClient, Dag, GraphFailed, Task, TaskFailed, current
from tests.mixed.jobs import DEVICE_MILLI, GPUS, STOCK
from tests.mixed.world import BANK, BROKEN_MODEL, World

SERVERS, AGENT_ID, NODE_ID, SLOWNESS, DIRECTORY = sys.argv[1:]
PRICE = {"money": 1000}
ATTEMPTS = 6
SPARE_PLANS = 6
BALLAST_PER_CALL = 500

world = World(Path(DIRECTORY))
client = AsyncClient(SERVERS)
used_milli = Counter()
agent = Agent(
    SERVERS,
    id=AGENT_ID,
    node_id=NODE_ID,
    slots=8,
    resources={"gpu_milli": GPUS * DEVICE_MILLI, "gpu_milli/device": DEVICE_MILLI},
    labels={"name": AGENT_ID},
    drain_grace_s=1,
)


async def think(change):
    await asyncio.sleep(0.01 * int(SLOWNESS))
    if world.broken_flag(AGENT_ID).exists():
        raise ConnectionError(BROKEN_MODEL)
    if change["fails_once"] and change["line"] not in world.lines("failed-once"):
        world.append("failed-once", change["line"])
        raise ConnectionError("the model is overloaded")


async def send_payment(receipt):
    await asyncio.sleep(0.02)
    current().check()  # The cluster cannot guard a file, so this stands in for a fence.
    world.append(BANK, receipt)
    await asyncio.sleep(0.02)
    return True


def is_paid(receipt):
    return receipt in world.lines(BANK)


async def pay(ctx, change):
    await ctx.effect("pay", send_payment, f"{change['line']} {ctx.task_id}", verify=is_paid)


async def write_document(document, lines):
    ctx = current()
    # The cluster cannot guard a file, so `check` stands in for a fence.
    if erased := world.write_document(document, lines, ctx.check):
        world.report(f"lost update: task {ctx.task_id} has erased {erased[:3]} in {document}")


async def pause(ctx, kind):
    match kind:
        case "sleep":
            await ctx.sleep(1)
        case "child":
            assert await ctx.call(Task("square", 3)) == 9
        case "graph":
            graph = Dag([Task("square", 2, name="a"), Task("train", 500, name="b", resources={"gpu_milli": 500})])
            with contextlib.suppress(GraphFailed):
                await ctx.call(graph)


async def update_document(ctx, change):
    lines = await ctx.step("read", world.read_document, change["document"])
    await ctx.step("think", think, change, estimate=PRICE)
    await pause(ctx, change["pause"])
    if change["line"] not in lines:
        await ctx.step("write", write_document, change["document"], [*lines, change["line"]])


@agent.task(publish=True, retry=ATTEMPTS)
async def edit(ctx, change):
    await update_document(ctx, change)
    await pay(ctx, change)
    return change["line"]


@agent.task(retry=ATTEMPTS)
async def locked(ctx, change):
    async with ctx.lock(change["document"]):
        await update_document(ctx, change)
    await pay(ctx, change)
    return change["line"]


async def write_stock(lines):
    await client.kv_put(STOCK, lines)


@agent.task(retry=ATTEMPTS)
async def stock(ctx, change):
    lines = await ctx.read(STOCK)
    await ctx.step("think", think, change, estimate=PRICE)
    await pause(ctx, change["pause"])
    await ctx.step("write", write_stock, [*lines, change["line"]])
    await pay(ctx, change)
    return change["line"]


@agent.task(publish=True, retry=ATTEMPTS)
async def square(ctx, number):
    return number * number


async def use_gpus(milli):
    ctx = current()
    shares = dict.fromkeys(ctx.devices, min(milli, DEVICE_MILLI))
    if len(shares) != math.ceil(milli / DEVICE_MILLI):
        world.report(f"gpu: task {ctx.task_id} needs {milli} milli, but has the devices {list(shares)}")
    used_milli.update(shares)
    try:
        if any(used_milli[device] > DEVICE_MILLI for device in shares):
            world.report(f"gpu: task {ctx.task_id} overfills a device of {AGENT_ID}: {dict(used_milli)}")
        await asyncio.sleep(0.05 * int(SLOWNESS))
    finally:
        used_milli.subtract(shares)


@agent.task(publish=True, retry=ATTEMPTS)
async def train(ctx, milli):
    await ctx.step("first", use_gpus, milli, estimate=PRICE)
    if milli == DEVICE_MILLI:
        await ctx.sleep(1)
    await ctx.step("second", use_gpus, milli)
    return milli


@agent.task(retry=ATTEMPTS)
async def fan(ctx, widths):
    width, *below = widths
    return sum(await ctx.gather(Task("fan", below) if below else Task("square", number) for number in range(width)))


@agent.task(retry=ATTEMPTS)
async def spread(ctx, width):
    await ctx.expand([Task("square", number, name=f"s{number}") for number in range(width)])


@agent.task
async def hoard(ctx, count):
    """Fills the nodes' memory with children that are due tomorrow."""
    labels = {f"label{number}": "x" * 220 for number in range(12)}
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    for _ in range(math.ceil(count / BALLAST_PER_CALL)):
        await ctx.expand([Task("ballast", labels=labels, not_before=tomorrow) for _ in range(BALLAST_PER_CALL)])


@agent.task(publish=True)
async def doomed(ctx, change):
    raise TaskFailed("bad_plan", retryable=False)


def make_plan(changes, mistake, completed):
    """Plans the remaining edits. A mistake is a wrong task type for the first edit."""
    tasks = [
        {"name": change["line"], "task_type": "edit", "data": change, "writes": [change["document"]], "dependencies": []}
        for change in changes
    ]
    tasks.append({"name": "last", "task_type": "square", "data": 7, "dependencies": [task["name"] for task in tasks]})
    if mistake:
        tasks[0]["task_type"] = mistake
    return {"tasks": [task for task in tasks if task["name"] not in completed]}


@agent.task(retry=ATTEMPTS)
async def supervise(ctx, data):
    types = await ctx.task_types(["edit", "square", "doomed"])
    completed = {}
    for mistake in data["mistakes"] + [None] * SPARE_PLANS:
        plan = await ctx.step("plan", make_plan, data["changes"], mistake, completed, estimate=PRICE)
        try:
            return await ctx.call(Dag.from_plan(plan, types=types, completed=completed))
        except GraphFailed as error:
            completed = completed | error.completed
            problem = error.message
    raise TaskFailed("no_plan", problem, retryable=False)


agent.run()
