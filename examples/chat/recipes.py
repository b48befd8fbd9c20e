"""Functions to copy: they import a history, let an operator write, follow up tomorrow, store feedback and delete a user."""

import json
import uuid
from datetime import UTC, datetime, timedelta
from typing import Any

from taskquorum import AsyncClient, Context, Task

client = AsyncClient()


def message(id: str, role: str, text: str) -> dict[str, Any]:
    return {"id": id, "role": role, "parts": [{"type": "text", "text": text}]}


async def import_history(session: str, title: str, pairs: list[tuple[str, str]]) -> None:
    records = [
        {"chat": 1, "messages": [message(f"q{at}", "user", prompt), message(f"a{at}", "assistant", reply)]}
        for at, (prompt, reply) in enumerate(pairs)
    ]
    key = digest = str(uuid.uuid5(uuid.NAMESPACE_URL, json.dumps([session, title, records])))
    while (written := await client.update_session(session, title=title, append=records, idempotency_key=key)).get("deleted"):
        key = f"{digest}/{written['revision']}"  # The session was imported before and then deleted, so it needs a new key.


async def write_as_operator(session: str, text: str, id: str | None = None) -> None:
    id = id or str(uuid.uuid4())
    record = {"chat": 1, "messages": [message(id, "assistant", text) | {"metadata": {"by": "operator"}}]}
    await client.update_session(session, append=[record], create=False, idempotency_key=id)


async def follow_up(ctx: Context, data: dict[str, str]) -> None:  # Add this task to your agent.
    await write_as_operator(data["session"], data["text"], ctx.task_id)


async def plan_follow_up(user: str, session: str, text: str, delay: timedelta = timedelta(days=1)) -> None:
    due = datetime.now(UTC) + delay
    await client.submit(Task("follow_up", {"session": session, "text": text}, not_before=due, labels={"user": user}))


async def store_feedback(user: str, message_id: str, is_helpful: bool) -> None:
    await client.kv_put(f"feedback/{user}/{message_id}", is_helpful)


async def delete_user(user: str) -> None:
    async for task in client.search(label=f"user={user}"):
        if not task.ended:
            await client.cancel(task.id, kill=True)
        await client.delete_task(task.id)
    async for session in client.sessions(prefix=f"{user}/"):
        await client.delete_session(session["id"], force=True)
    while keys := (await client.kv_list(f"feedback/{user}/")).items:
        for key in keys:
            await client.kv_delete(key["key"])
