"""Stands in for the shop's own systems."""

from taskquorum import Client, NotFoundError, PreconditionFailedError

client = Client()


def track(customer: str, order: int) -> str:
    return f"Order {order} was shipped on Monday and damaged at the depot."  # Read only this customer's orders here.


def refund(customer: str, order: int) -> str:
    """Refunds an order at most once, because a customer can regenerate a reply or ask again in a new turn.

    With a real payment provider, pass the order number as the idempotency key. This example instead records each refund in the
    cluster's key-value store.
    """
    try:
        client.kv_put(f"refunds/{customer}/{order}", True, if_absent=True)
    except PreconditionFailedError:
        return f"Order {order} had already been refunded."
    return f"Order {order} was refunded."


def find_refund(customer: str, order: int) -> str | bool:
    """Returns the result of the order's refund, or False if there is none. It is called if a refund's outcome is unknown."""
    try:
        client.kv_get(f"refunds/{customer}/{order}")
    except NotFoundError:
        return False
    return f"Order {order} was refunded."
