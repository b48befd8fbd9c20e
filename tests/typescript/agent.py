"""The Python agent whose tasks the TypeScript tests submit."""

import asyncio

from taskquorum import Agent, Task, TaskFailed, current

agent = Agent(strict_replay=True, slots=16)


@agent.task
async def echo(ctx, data):
    return data


@agent.task("sum")
async def add_up(ctx, numbers):
    return sum(numbers)


@agent.task
async def describe(ctx, data):
    return [f"{type(value).__name__} {value}" for value in data]


@agent.task
async def shout(ctx, data):
    return {"file": await ctx.upload_blob((await ctx.read_blob(data["file"])).upper()), "padding": data["padding"]}


@agent.task
async def fail_unless(ctx, is_fixed):
    if not is_fixed:
        raise TaskFailed("broken", "the password is hunter2", retryable=False)
    return "fixed"


@agent.task
async def ask(ctx, prompt):
    return await ctx.ask(prompt, name=prompt, schema={"type": "boolean"})


@agent.task
async def delegate(ctx, prompt):
    return f"The answer was {await ctx.call(Task('ask', prompt))}."


@agent.task
async def call(ctx, task_type):
    return await ctx.call(Task(task_type, "from Python"))


@agent.task
async def collect(ctx, count):
    return [await ctx.wait_for_signal("a/b ü") for _ in range(count)]


@agent.task
async def remember(ctx, items):
    ctx.session.append(*items)
    ctx.session.set_state({"count": len(items)})


async def say(text, pause_s):
    for word in text.split(" "):
        current().emit(word + " ")
        await asyncio.sleep(pause_s)
    return text + " "


@agent.task
async def speak(ctx, text):
    return await ctx.step("say", say, text, 0.1)


@agent.task
async def refund(ctx, opening):
    parts = [{"type": "text", "text": await ctx.step("opening", say, opening, 0.1)}]
    call = {"type": "tool-refund", "toolCallId": "call-1", "input": {"order": 7}, "state": "input-available"}
    ctx.emit(call, kind="ui")
    is_approved = await ctx.ask("Refund order 7?", name="ui:call-1", schema={"type": "boolean"})
    call |= {"state": "output-available", "output": "refunded"} if is_approved else {"state": "output-denied"}
    ctx.emit(call, kind="ui")
    return {"parts": [*parts, call, {"type": "text", "text": await ctx.step("closing", say, "Done.", 0)}]}


if __name__ == "__main__":
    agent.run()
