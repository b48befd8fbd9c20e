"""A payment that waits for a person's approval, without occupying an agent in the meantime.

Start a cluster with `taskquorum dev`, then run `python examples/human_approval.py [SERVER]`.

This program answers the question itself: first with a value that the schema rejects, and then with a valid one. A real person
would find the task with `taskquorum list --status input_required` and answer with `taskquorum input ID answer.json`.
"""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

from taskquorum import Agent, AsyncClient, Context, ProblemError, Task

APPROVAL = {
    "type": "object",
    "properties": {"approved": {"type": "boolean"}, "note": {"type": "string", "maxLength": 200}},
    "required": ["approved"],
    "additionalProperties": False,
}


def transfer(recipient: str, amount: int) -> int:
    return amount  # Call the bank here.


async def pay(ctx: Context, invoice: dict[str, Any]) -> dict[str, Any]:
    """Runs twice. The first attempt is suspended at `ask`, and in the second attempt `ask` returns the answer."""
    total = await ctx.step("total", sum, invoice["items"])  # The second attempt reuses the recorded total.
    answer = await ctx.ask(f"Pay {total} to {invoice['to']}?", schema=APPROVAL, match=invoice)
    paid = await ctx.effect("transfer", transfer, invoice["to"], total) if answer["approved"] else 0
    return {"paid": paid, "attempt": ctx.attempt, "note": answer.get("note")}


async def main(server: str) -> dict[str, Any]:
    agent, stop = Agent(server), asyncio.Event()
    agent.add("pay", pay)
    working = asyncio.create_task(agent.serve(stop))
    async with AsyncClient(server) as client:
        task = await client.submit(Task("pay", {"to": "supplier-7", "items": [120, 80]}))
        waiting = await client.wait(task.id, until="input_required")
        question = waiting.questions[0]["prompt"]
        try:
            await client.give_input(task.id, {"approved": "yes"})
        except ProblemError as error:
            refused = error.field
        await client.give_input(task.id, {"approved": True, "note": "as agreed"})
        ended = await client.wait(task.id)
    stop.set()
    await working
    return {"question": question, "refused": refused, **ended.result}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:8080"))))
