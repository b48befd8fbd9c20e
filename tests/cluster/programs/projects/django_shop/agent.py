"""The project's agent, written as docs/guides/web-apps.md describes."""

import functools
import logging
import os

import django

django.setup()

from django.db import connections, transaction  # noqa: E402
from django.db.models import F  # noqa: E402
from shop.models import Order  # noqa: E402

from taskquorum import Agent, Retry  # noqa: E402

agent, log = Agent(slots=2, strict_replay=True, task_logs="INFO"), logging.getLogger("shop.orders")


def in_transaction(function):
    @functools.wraps(function)
    def wrapper(*arguments):
        try:
            with transaction.atomic():
                return function(*arguments)
        finally:
            connections.close_all()

    return wrapper


@in_transaction
def ship(pk, fails):
    Order.objects.filter(pk=pk).update(shipments=F("shipments") + 1)
    if fails:
        raise ConnectionError("the carrier is down")
    log.info("shipped %s", pk)
    logging.getLogger("carrier").info("label printed")


def plain(ctx, pk):
    ctx.step("ship", ship, pk, ctx.attempt == 1, match=pk)


async def awaiting(ctx, pk):
    await ctx.step("ship", ship, pk, ctx.attempt == 1, match=pk, timeout=30)


options = {"retry": Retry(2, backoff_s=0)}
agent.add(os.environ["PREFIX"] + "plain", plain, **options)
agent.add(os.environ["PREFIX"] + "awaiting", awaiting, **options)
agent.add(os.environ["PREFIX"] + "isolated", plain, isolation="process", **options)

if __name__ == "__main__":
    agent.run()
