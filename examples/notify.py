"""Posts failures, questions and budget requests to a webhook, such as an incoming webhook of Slack or Mattermost.

Start a cluster with `taskquorum dev`, then run `WEBHOOK_URL=https://... python examples/notify.py`. Set `DASHBOARD_URL` to the
address at which people open the dashboard. They answer there, so the cluster records who has approved.
"""

import html
import os
from typing import Any

import aiohttp

from taskquorum import Agent, Context, TaskFailed

WEBHOOK_URL = os.environ["WEBHOOK_URL"]
DASHBOARD_URL = os.environ.get("DASHBOARD_URL", "http://127.0.0.1:8080/ui/")

agent = Agent()


async def post(text: str, page: str) -> None:
    # A prompt can contain a customer's text, which must not become a link or a mention.
    message = {"text": f"{html.escape(text, quote=False)}\n{DASHBOARD_URL}#/{page}"}
    async with aiohttp.ClientSession() as http, http.post(WEBHOOK_URL, json=message) as response:
        if not response.ok:  # The library's own error would store the webhook's secret URL.
            raise TaskFailed("webhook_refused", f"the webhook has responded with {response.status}", retryable=True)


@agent.task(on=["failed", "question", "budget"], retry=10)
async def notify(ctx: Context, event: dict[str, Any]) -> None:
    if event["kind"] == "failed":
        await ctx.step("post", post, f"{event['task_type']} has failed: {event['error']['message']}", f"tasks/{event['task_id']}")
    elif not event["question"].get("name", "").startswith("ui:"):  # A chat's own user answers those.
        await ctx.step("post", post, event["question"]["prompt"], "inbox")


if __name__ == "__main__":
    agent.run()
