"""The agent that has a model plan the migration of its working directory, and takes each file through coding and review."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from model import EXPERT_MODEL, ask

from taskquorum import Agent, Context, Dag, GraphFailed, Task, TaskFailed
from taskquorum.responses import TaskTypeShown

Needs = dict[str, dict[str, float]]

PLANS_MAX = 6
INSTRUCTIONS = """Plan the goal as JSON, with one task for each file that is not done yet.
A task lists its file in `writes`, and the files that this file imports in `reads`.
It depends on the tasks for the files whose functions it calls. Avoid the problems of your earlier plans."""
# The minimum of `fixed.cheap` makes a first draft wait for a cheap coder, even while the expert is idle.
CHEAP: Needs = {"code": {"min": 0.5, "weight": 0}, "fixed.cheap": {"min": 0.5, "weight": 1}}
EXPERT: Needs = {"code": {"min": 0.8, "weight": 0}, "fixed.cheap": {"min": 0, "weight": 1}}

agent = Agent(slots=8)


@dataclass
class Module:
    file: str


def read_modules() -> dict[str, str]:
    return {path.name: path.read_text() for path in sorted(Path().glob("*.py")) if path.name != "checks.py"}


def read_module(file: str) -> str:
    modules = read_modules()
    if file not in modules:  # The name comes from a model, so it could be any path.
        raise TaskFailed("unknown_file", f"The file must be one of {list(modules)}, got {file!r}.", retryable=False)
    return modules[file]


def write_module(file: str, source: str) -> None:
    Path(file).write_text(source)


async def ask_model(goal: str, types: list[TaskTypeShown], problems: list[str], done: dict[str, str]) -> str:
    request = {"goal": goal, "files": read_modules(), "problems": problems, "done": list(done)}
    return await ask(EXPERT_MODEL, INSTRUCTIONS, request, Dag.plan_schema(types, claims=True))


@agent.task
async def migrate(ctx: Context, goal: str) -> Any:
    types = await ctx.task_types(["port"])
    problems: list[str] = []
    done: dict[str, str] = {}
    for _ in range(PLANS_MAX):
        plan = await ctx.step("plan", ask_model, goal, types, problems, done)
        try:
            return await ctx.call(Dag.from_plan(plan, types=types, completed=done))
        except GraphFailed as error:
            problems.append(error.message)
            done |= error.completed
    raise TaskFailed("no_plan", problems[-1], retryable=False)


@agent.task(publish=True)
async def port(ctx: Context, module: Module) -> None:
    """Port one file from Python 2 to Python 3, and test it."""
    source = await ctx.step("read", read_module, module.file)
    problem = ""
    for needs in (CHEAP, EXPERT):
        order = {"file": module.file, "source": source, "problem": problem}
        draft = await ctx.call(Task("draft", order, capabilities=needs))
        review = await ctx.call(Task("review", {"file": module.file, "source": draft}))
        if review["passed"]:
            await ctx.step("write", write_module, module.file, draft)
            return
        problem = review["problem"]
    raise TaskFailed("not_ported", f"No draft of {module.file} passed its review: {problem}", retryable=False)


if __name__ == "__main__":
    agent.run()
