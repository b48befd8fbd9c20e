"""The agents' side of the demo: summaries by a paid model, and the stages of an index (text.py)."""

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
    """One paid call per part of a file. A later attempt continues after the last saved answer."""
    raw = _read(data)
    answers: list[str] = ctx.checkpoint or []
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        for part in range(len(answers) + 1, model.PARTS + 1):
            ctx.check()
            body = {"task_id": ctx.task_id, "part": part, "prompt": model.prompt(data["file"], raw, answers)}
            # No checkpoint covers a call in flight. Its key is the same in every attempt, so the provider charges it once.
            headers = {"Idempotency-Key": f"{ctx.task_id}/{part}"}
            async with session.post(data["provider"], json=body, headers=headers) as response:
                answers.append((await response.json())["answer"])
            await ctx.save_checkpoint(answers)
    return answers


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
    """The inputs whose task's name begins so, in the order of the names."""
    return [ctx.inputs[name] for name in sorted(ctx.inputs) if name.startswith(prefix)]
