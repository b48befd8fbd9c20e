"""Two agents bid for a translation, and the client extends a deadline that neither of them can meet.

The quick agent is expensive and the slow agent is cheap. Both can meet the extended deadline, so the cheap one gets the task.

Start a cluster with `taskquorum dev`, then run `python examples/negotiated_deadline.py [SERVER]`.
"""

from __future__ import annotations

import asyncio
import json
import sys
from datetime import UTC, datetime, timedelta
from typing import Any

from taskquorum import Agent, AsyncClient, Bid, Context, Task

FIRST_S, SECOND_S = 20, 600
"""The two deadlines, in seconds from now. The agents promise 60 and 300 seconds, although they finish immediately."""


def translator(server: str, name: str, p90_s: int, cost: int) -> Agent:
    agent = Agent(server, id=f"translator-{name}")

    @agent.task("translate")
    async def translate(ctx: Context, text: str) -> dict[str, str]:
        return {"by": name, "text": text[::-1]}

    @agent.bid("translate")
    def bid(call: Any) -> Bid:
        return Bid(p90_ms=p90_s * 1000, cost=cost)

    return agent


def later(seconds: int) -> datetime:
    return datetime.now(UTC) + timedelta(seconds=seconds)


async def main(server: str) -> dict[str, Any]:
    stop = asyncio.Event()
    agents = [translator(server, "quick", 60, 9), translator(server, "slow", 300, 2)]
    async with AsyncClient(server) as client:
        before = (await client.agents()).revision
        working = [asyncio.create_task(agent.serve(stop)) for agent in agents]
        awaited = {agent.config.id for agent in agents}
        async for event in client.watch(kinds=["agent"], from_revision=before + 1):
            awaited.discard(event.id)
            if not awaited:
                break
        wanted = Task("translate", "olleh", deadline=later(FIRST_S), negotiate={"about": "deadline", "round_ms": 10_000})
        task = await client.submit(wanted)
        async for event in client.watch(kinds=["negotiation"], from_revision=task.revision):
            if event.id == task.id and event.type == "offer_wanted":
                await client.offer_deadline(task.id, later(SECOND_S))
                break
        ended = await client.wait(task.id)
        record = await client.negotiation(task.id)
    stop.set()
    await asyncio.gather(*working)
    bids = [(bid["round"], bid["cost"]) for bid in record["bids"]]
    return {"by": ended.result["by"], "rounds": record["round"], "bids": sorted(bids), "why": record["why"]}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:8080"))))
