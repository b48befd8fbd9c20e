"""An agent that runs the generated edits. Its arguments are the servers, its id, its task type and a scratch directory."""

import asyncio
import contextlib
import sys
from pathlib import Path

from taskquorum import Agent, AsyncClient, Task, current

SERVERS, AGENT_ID, TASK_TYPE, SCRATCH = sys.argv[1:]
client = AsyncClient(SERVERS)


def fail_once(place):
    mark = Path(SCRATCH, f"{current().task_id}-{place}")
    if not mark.exists():
        mark.touch()
        raise ConnectionError("the service is overloaded")


async def get(key):
    return (await client.kv_get(key)).value


async def model(value, line, is_idempotent):
    await asyncio.sleep(0.05)
    if isinstance(value, int):
        return value + 1
    return value if is_idempotent and line in value else [*value, line]


async def put(key, value, fails):
    await client.kv_put(key, value)
    if fails:
        fail_once("write")


async def transact(key, line):
    """Adds the line to a document and its copy. Returns whether a reader has meanwhile seen the two differ."""

    async def read_both(txn):
        return await asyncio.gather(txn.get(key), txn.get(f"{key}/copy"))

    async def add(txn):
        lines, _ = await read_both(txn)
        lines = await model(lines, line, True)
        txn.put(key, lines)
        txn.put(f"{key}/copy", lines)

    seen = []
    async with asyncio.TaskGroup() as group:
        adding = group.create_task(client.transaction(add))
        while not adding.done() and len(seen) < 200:
            seen.append(await client.transaction(read_both))
    return any(lines != copy for lines, copy in seen)


async def pause(ctx, kind, place):
    match kind:
        case "error":
            await ctx.step(f"call {place}", fail_once, place)
        case "slow":
            await ctx.step(f"call {place}", asyncio.sleep, 0.6)
        case "sleep":
            await ctx.sleep(1.05)
        case "approval":
            await ctx.ask(f"Go on {place}?")
        case "child":
            await ctx.call(Task("child", place))


async def read(ctx, data):
    if data["reads_with"] == "ctx.read":
        return await ctx.read(data["key"])
    if data["reads_with"] == "step":
        return await ctx.step("read", get, data["key"])
    saved = ctx.checkpoint
    if saved is None:
        saved = {"value": await get(data["key"])}
        await ctx.save_checkpoint(saved)
    return saved["value"]


async def edit(ctx, data):
    has_seen_half = False
    for line in data["lines"]:
        if data["guard"] == "transaction":
            has_seen_half |= await ctx.step("transact", transact, data["key"], line)
        else:
            async with ctx.lock(data["key"]) if data["guard"] == "lock" else contextlib.nullcontext():
                value = await ctx.step("model", model, await read(ctx, data), line, data["is_idempotent"])
                await pause(ctx, data["before_write"], f"before {line}")
                await ctx.step("write", put, data["key"], value, data["fails_in_write"])
        await pause(ctx, data["after_write"], f"after {line}")
    return {"has_seen_half": has_seen_half}


agent = Agent(SERVERS, id=AGENT_ID, slots=4, drain_grace_s=0.2, strict_replay=False if TASK_TYPE == "edit-leniently" else None)
agent.add(TASK_TYPE, edit)
agent.add("child", lambda ctx, data: data)
agent.run()
