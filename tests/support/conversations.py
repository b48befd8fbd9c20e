"""A scripted support chat for the dashboard's tests and pictures."""

from typing import Any

from taskquorum import Client, Context, Task


def message(role: str, text: str) -> dict[str, Any]:
    return {"role": role, "parts": [{"type": "text", "text": text}]}


async def chat(ctx: Context, data: dict[str, Any]) -> None:
    async def call_model() -> None:
        ctx.note_model("gpt-4o")
        ctx.emit(data["reply"])

    await ctx.step("model", call_model, estimate={"money": 4_200, "tokens": 1_240})
    call = {"type": f"tool-{data['tool']}", "toolCallId": "1", "input": {"order": 42}, "state": "input-available"}
    ctx.emit(call, kind="ui")
    if data["tool"] == "refund":
        await ctx.ask("Refund order 42?", schema={"type": "boolean"})
    reply = message("assistant", data["reply"])
    reply["parts"].insert(0, call | {"state": "output-available", "output": "done"})
    ctx.session.append({"chat": 1, "turn": ctx.task_id, "messages": [data["message"], reply]})


def talk(client: Client, session: str) -> None:
    """Runs one turn, and leaves a second one waiting for an approval. An agent must be running `chat`."""
    client.put_budget("support", each={"money": "5 USD"}, period="month", split=True)
    budget = f"support/{session.partition('/')[0]}"
    for prompt, tool, reply in (
        ("Where is order 42?", "find_order", "It was delivered to your neighbour this morning."),
        ("I have it now, but the lamp is broken.", "refund", "I am sorry. I can refund that order."),
    ):
        data = {"message": message("user", prompt), "tool": tool, "reply": reply}
        turn = client.submit(Task("chat", data, session=session, session_title="A damaged parcel", budget=budget))
        client.wait(turn.id, until="input_required", timeout_s=30)
