"""The agent that has a model draft the port of one file: `coder.py cheap|expert [--hang]`."""

import argparse
import asyncio
import re

from model import CHEAP_MODEL, EXPERT_MODEL, ask

from taskquorum import Agent, Context

MODELS = {"cheap": CHEAP_MODEL, "expert": EXPERT_MODEL}
LEVELS = {"cheap": {"code": 0.6, "fixed.cheap": 0.9}, "expert": {"code": 0.9, "fixed.cheap": 0.2}}
INSTRUCTIONS = """Port the source from Python 2 to Python 3 without changing its behaviour, and respond with the whole file.
If `problem` is not empty, an earlier draft has failed its test with that error."""

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("tier", choices=MODELS)
parser.add_argument("--hang", action="store_true", help="hang after the model call, so that a kill always interrupts a task")
options = parser.parse_args()
agent = Agent(capabilities=LEVELS[options.tier], slots=1)


@agent.task
async def draft(ctx: Context, order: dict[str, str]) -> str:
    response = await ask(MODELS[options.tier], INSTRUCTIONS, order)
    if options.hang:
        await asyncio.Event().wait()
    code_block = re.search(r"```\w*\n(.*?)```", response, re.DOTALL)
    return code_block[1] if code_block else response


if __name__ == "__main__":
    agent.run()
