"""An agent that runs generated test programs on the Python SDK. It logs its work to the file `$LEDGER`, in the same format as
typescript/conformance/agent.ts.
"""

import asyncio
import hashlib
import json
import logging
import os
import random
import uuid

from taskquorum import Agent, Task, TaskFailed

agent = Agent(id=os.environ["TASKQUORUM_AGENT_ID"], slots=200, strict_replay=True)
ledger = os.open(os.environ["LEDGER"], os.O_WRONLY | os.O_APPEND)
logging.disable(logging.CRITICAL)


def note(**line):
    os.write(ledger, json.dumps({**line, "process": os.getpid()}).encode() + b"\n")


async def work(task, given, node):
    token = f"{given}|{uuid.uuid4().hex[:6]}"
    is_failing = node["fails"] == "always" or (node["fails"] == "flaky" and random.random() < 0.5)
    note(type="work", op=node["op"], task=task, input=given, token=token, is_failing=is_failing)
    await asyncio.sleep(node["ms"] / 500 * random.random())
    if is_failing:
        raise RuntimeError(token)
    return token


def find_effect(task, given, node):
    with open(os.environ["LEDGER"]) as file:
        own = [json.loads(text) for text in file if task in text and text.endswith("\n")]
    return next((line["token"] for line in own if line["type"] == "work" and line["input"] == given), False)


@agent.task
async def child(ctx, data):
    try:
        return await work(data["task"], data["input"], data["node"])
    except RuntimeError as error:
        raise TaskFailed("failed", str(error), retryable=False) from None


@agent.task
async def program(ctx, data):
    task, run, branches, state, received = str(ctx.task_id), uuid.uuid4().hex, [], "", 0

    async def leaf(node, path):
        nonlocal received
        given, op = f"{path}/{node['site']}@{state}", node["op"]

        def see(value):
            nonlocal state
            note(type="see", task=task, run=run, op=op, input=given, value=value)
            state = hashlib.sha256((state + given + value).encode()).hexdigest()[:8]

        note(type="call", task=task, run=run, input=given)
        try:
            if op == "step":
                see(await ctx.step(node["name"], work, task, given, node))
            elif op == "effect":
                see(await ctx.effect(node["name"], work, task, given, node, key=given, verify=find_effect))
            elif op == "sleep":
                see(await ctx.sleep(node["ms"] / 1000) or "")
            elif op == "child":
                see(await ctx.call(Task("child", {"task": task, "input": given, "node": node}), cancel_child=True))
            elif op == "ask":
                see(await ctx.ask(given, schema={}))
            else:
                see(await ctx.wait_for_signal("s"))
                received += 1
        except Exception as error:
            if "|" in (message := getattr(error, "message", str(error))):
                see(message)
            raise

    def spawn(coroutine):
        branches.append(asyncio.create_task(coroutine))
        return branches[-1]

    async def evaluate(node, path):
        def each():
            return [spawn(evaluate(item, path)) for item in node["items"]]

        match node["op"]:
            case "seq":
                for item in node["items"]:
                    await evaluate(item, path)
            case "all" | "settled":
                await asyncio.gather(*each(), return_exceptions=node["op"] == "settled")
            case "race" | "any":
                racers = each()
                while racers:
                    await asyncio.wait(racers, return_when=asyncio.FIRST_COMPLETED)
                    racers.remove(first := next(one for one in racers if one.done()))
                    if node["op"] == "race" or first.exception() is None:
                        return first.result()
            case "if":
                await evaluate(node["items"][int(state or "0", 16) % 2], path)
            case "io" | "local":
                await asyncio.sleep(node["ms"] / 500 * random.random())
            case "ticks":
                for _ in range(node["ms"] % 4):
                    await asyncio.sleep(0)
            case "loop":
                for number in range(node["times"]):
                    await evaluate(node["body"], f"{path}.{number}")
            case "limit":
                queue = list(node["items"])

                async def worker():
                    while queue:
                        await evaluate(queue.pop(0), path)

                await asyncio.gather(spawn(worker()), spawn(worker()))
            case "try":
                try:
                    await evaluate(node["body"], path)
                except Exception:  # noqa: BLE001 — the program handles every error.
                    await evaluate(node["handler"], path)
                finally:
                    if node["final"]:
                        await evaluate(node["final"], path)
            case "timeout":
                try:
                    async with ctx.timeout(node["ms"] / 1000 + 0.001):
                        await leaf(node["body"], path)
                except TimeoutError:
                    pass
            case _:
                await leaf(node, path)

    for item in data["body"]["items"]:
        await evaluate(item, "")
    if data["signals"]:
        for branch in branches:
            await asyncio.gather(branch, return_exceptions=True)
        while received < data["signals"]:
            await leaf({"op": "signal", "site": "rest"}, f".{received}")
    note(type="return", task=task, run=run, result=state)
    return state


if __name__ == "__main__":
    agent.run()
