"""A webhook receiver that starts one task for each delivery, however often the sender retries it.

Install `fastapi`, `uvicorn` and `standardwebhooks`. With `taskquorum dev` running, start the agent with
`python examples/webhook.py`. This command then serves /webhooks/shop:
`WEBHOOK_SECRETS='{"shop": "whsec_..."}' uvicorn --app-dir examples webhook:app`
"""

import json
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from uuid import NAMESPACE_URL, uuid5

from fastapi import FastAPI, HTTPException, Request
from standardwebhooks import Webhook, WebhookVerificationError

from taskquorum import Agent, AsyncClient, Context, InvalidError, MalformedError, NotJsonError, Task, TaskquorumError

BODY_BYTES_MAX = 256 * 1024
TENANT = os.environ.get("WEBHOOK_TENANT", "default")
agent = Agent()


@agent.task
async def handle_event(ctx: Context, event: dict[str, Any]) -> None:
    await ctx.step("process", print, json.dumps(event))  # Do your work here.


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, Any]]:
    verifiers = {sender: Webhook(secret) for sender, secret in json.loads(os.environ["WEBHOOK_SECRETS"]).items()}
    async with AsyncClient(timeout_s=3) as client:  # Senders wait only a few seconds for the response.
        yield {"tasks": client, "verifiers": verifiers}


app = FastAPI(lifespan=lifespan)


async def read_event(request: Request, verifier: Webhook) -> dict[str, Any]:
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise HTTPException(413, f"the body is larger than {BODY_BYTES_MAX} bytes")
    try:
        event = verifier.verify(bytes(body), dict(request.headers))
    except WebhookVerificationError as error:
        raise HTTPException(401, str(error)) from None
    except ValueError, RecursionError:
        event = None
    if not isinstance(event, dict):
        raise HTTPException(400, "the body must be a JSON object")
    return event


@app.post("/webhooks/{sender}", status_code=202)
async def receive(sender: str, request: Request) -> dict[str, str]:
    if sender not in request.state.verifiers:
        raise HTTPException(404, "the sender is unknown")
    event = await read_event(request, request.state.verifiers[sender])
    # Task ids are unique across tenants. Include the tenant, so that two tenants' deliveries never get the same id.
    task_id = str(uuid5(NAMESPACE_URL, f"{TENANT}/{sender}/{request.headers['webhook-id']}"))
    session = f"{sender}/{event['customer']}" if event.get("customer") else None  # Runs one customer's events in order.
    try:
        await request.state.tasks.submit(Task("handle_event", event, id=task_id, session=session, tenant=TENANT))
    except (NotJsonError, InvalidError, MalformedError) as error:  # For example NaN, or a customer's name that is too long.
        raise HTTPException(400, str(error)) from None
    except TaskquorumError as error:
        if getattr(error, "code", None) != "exists":  # `exists` means that the delivery arrived earlier with another body.
            logging.exception("could not submit the task %s", task_id)
            raise HTTPException(503, "the submit failed. Retry later") from None
    return {"task_id": task_id}


if __name__ == "__main__":
    agent.run()
