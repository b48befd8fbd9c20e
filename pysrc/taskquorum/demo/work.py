"""The task functions of the demo's agents: summaries by a paid model, and the stages of a text index (text.py)."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import aiohttp

from taskquorum.agent.agent import Agent
from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import TaskFailed
from taskquorum.demo import model, text

agent = Agent()


@agent.task("summarize")
async def summarize(ctx: Context, data: Mapping[str, Any]) -> list[str]:
    """Makes one paid model call for each part of a file. Each call is a step, so a later attempt does not repeat it."""
    raw = _read(data)
    answers: list[str] = []
    for part in range(1, model.PARTS + 1):
        prompt = model.prompt(data["file"], raw, answers)
        answers.append(await ctx.step(f"part-{part}", ask_model, data["provider"], ctx.task_id, part, prompt))
    return answers


async def ask_model(provider: str, task_id: str, part: int, prompt: str) -> str:
    """Sends one prompt to the fake provider, and returns the model's reply."""
    # A step runs again if the agent dies before its result is recorded. The key keeps the provider from charging twice for that.
    headers = {"Idempotency-Key": f"{task_id}/{part}"}
    body = {"task_id": task_id, "part": part, "prompt": prompt}
    async with aiohttp.ClientSession(raise_for_status=True) as http, http.post(provider, json=body, headers=headers) as response:
        return str((await response.json())["answer"])


@agent.task("extract")
def extract(ctx: Context, data: Mapping[str, Any]) -> Any:
    return text.extract(data["file"], _read(data), data["sha256"])


@agent.task("merge")
def merge(ctx: Context, data: Mapping[str, Any]) -> Any:
    return text.merge(_named(ctx, "extract-"))


@agent.task("idf")
def idf(ctx: Context, data: Mapping[str, Any]) -> Any:
    return text.inverse_frequency(_named(ctx, "merge-"))


@agent.task("similar")
def similar(ctx: Context, data: Mapping[str, Any]) -> Any:
    groups = _named(ctx, "merge-")
    ctx.progress(0.1, f"comparing {len(data['files'])} files")
    return text.similar(groups, ctx.inputs["idf"], data["files"])


@agent.task("report")
def report(ctx: Context, data: Mapping[str, Any]) -> Any:
    return text.report(_named(ctx, "merge-"), ctx.inputs["idf"], _named(ctx, "similar-"))


def _read(data: Mapping[str, Any]) -> bytes:
    """Reads one file by its path and checks it against its hash."""
    try:
        raw = Path(data["path"]).read_bytes()
        text.verify(data["file"], raw, data["sha256"])
    except (OSError, text.InputChanged) as error:
        raise TaskFailed("input_changed", str(error), retryable=False) from error
    return raw


def _named(ctx: Context, prefix: str) -> list[Any]:
    """Returns the results of the dependencies whose names start with `prefix`, sorted by name."""
    return [ctx.inputs[name] for name in sorted(ctx.inputs) if name.startswith(prefix)]
