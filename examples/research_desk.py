"""A team of research agents that survives `kill -9` without paying for a recorded model call twice.

A supervisor splits a question into topics. Researchers study each topic with a model, within a rate limit and a budget, and the
supervisor follows up on their leads for three rounds. A writer merges the findings, a person approves the report, and the report
is published once.

Start a cluster with `taskquorum dev`. Then start one or more agents, and ask a question:

    python examples/research_desk.py work FOLDER [SERVER]
    python examples/research_desk.py ask "Why do bees dance?" [SERVER]

The model is a fake that adds a line to FOLDER/bill for each call. The report is written to FOLDER/report.
"""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import taskquorum
from taskquorum import Agent, Client, Context, Task

ROUNDS = 3
CALL = {"tokens": 200}
"""The highest expected cost of one model call."""


class Desk:
    def __init__(self, folder: Path) -> None:
        self.folder = folder

    @taskquorum.step("model", quota="model", estimate=CALL)
    async def model(self, prompt: str) -> str:
        """Simulates a model call. Each call waits for the quota and the budget, and its reply is recorded with its cost."""
        ctx, tokens = taskquorum.current(), 50 + len(prompt) % 100
        await asyncio.sleep(0.05)
        with (self.folder / "bill").open("a") as bill:
            print(ctx.task_id, ctx.fence, tokens, file=bill)
        ctx.add_cost(tokens=tokens)
        return f"<{prompt[:60]}>"

    async def research(self, ctx: Context, topic: str) -> dict[str, str]:
        sources = await self.model(f"find sources on {topic}")
        finding = await self.model(f"summarise {sources}")
        return {"finding": finding, "lead": await self.model(f"what does {finding} leave open?")}

    async def write(self, ctx: Context, findings: list[str]) -> str:
        outline = await self.model(f"outline {len(findings)} findings")
        return await self.model(f"write {outline}")

    async def supervise(self, ctx: Context, question: str) -> dict[str, object]:
        """Coordinates the research. The task frees its slot while it waits for its children or for the approval."""
        topics = [await self.model(f"aspect {number} of: {question}") for number in range(3)]
        findings = []
        for _ in range(ROUNDS):
            found = await ctx.gather(Task("research", topic, cost_estimate={"tokens": 3 * CALL["tokens"]}) for topic in topics)
            findings += [one["finding"] for one in found]
            topics = [one["lead"] for one in found]
        report = await ctx.call(Task("write", findings, cost_estimate={"tokens": 2 * CALL["tokens"]}))
        approved = await ctx.ask(f"Publish this?\n{report}", name="approval", schema={"type": "boolean"})
        if approved:
            await ctx.effect("publish", self.publish, f"{ctx.task_id} {report}", verify=self.is_published)
        return {"findings": len(findings), "report": report, "published": approved}

    def publish(self, line: str) -> bool:
        with (self.folder / "report").open("a") as report:
            print(line, file=report)
        return True

    def is_published(self, line: str) -> bool:
        """Returns whether the report was published. The SDK calls this only if `publish` failed or was interrupted."""
        report = self.folder / "report"
        return report.exists() and line in report.read_text().splitlines()


def work(folder: Path, server: str) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    desk, agent = Desk(folder), Agent(server, id=f"desk-{os.getpid()}", slots=2)
    for function in (desk.supervise, desk.research, desk.write):
        agent.task(function)
    agent.run()


def ask(question: str, server: str) -> None:
    with Client(server) as client:
        client.put_quota("model", requests_per_minute=600, concurrency=3)
        client.put_budget("desk", {"tokens": 100_000}, when_exhausted="ask")
        task = client.submit(Task("supervise", question, budget="desk", cost_estimate={"tokens": 3 * CALL["tokens"]}))
        print(task.id, flush=True)
        waiting = client.wait(task.id, until="input_required")
        if not waiting.ended:
            [asked] = waiting.questions
            answer = input(f"{asked['prompt']}\n[y/n] ")
            client.give_input(task.id, answer.strip().lower().startswith("y"), question=asked["id"])
        ended = client.wait(task.id)
        print(ended.result if ended.succeeded else ended.error)
        print("tokens spent:", client.budget("desk")["units"]["tokens"]["spent"])


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["work", where, *servers]:
            work(Path(where), servers[0] if servers else "http://127.0.0.1:8080")
        case ["ask", text, *servers]:
            ask(text, servers[0] if servers else "http://127.0.0.1:8080")
        case _:
            sys.exit(__doc__)
