"""Calls by which tasks ask people, and people answer; and negotiations."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.common.protocol import BODY_BYTES_MAX
from taskquorum_server.auth.permissions import LOOKS, SHARES, SUBMITS, WORKS
from taskquorum_server.features.human_input import answers, handlers, schema
from taskquorum_server.features.tasks.answers import TaskState
from taskquorum_server.http import query
from taskquorum_server.http.route_table import LOCAL, queries, route

ROUTES: Final = (
    route(
        "suspend_task", "POST", "/tasks/{id}/suspend", handlers.suspend,
        "The attempt ends with a question (docs/people.md)",
        "agents", {200: TaskState}, body=schema.SuspendBody, body_required=True, body_bytes_max=2 * BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "answer_task", "POST", "/tasks/{id}/input", handlers.give_input, "Answer a task's question with any JSON",
        "tasks", {200: TaskState}, query=queries(query.integer("epoch", 0, (1 << 32) - 1, "Of the question.")),
        body=Any, body_required=True, permission=SUBMITS,
    ),
    route(
        "send_signal", "POST", "/signals/{name}", handlers.signal, "Answer every task that waits for a signal", "tasks",
        {200: answers.SignalSent}, query=queries(query.TENANT), body=Any, body_required=True, permission=SHARES,
    ),
    route(
        "get_negotiation", "GET", "/negotiations/{id}", handlers.negotiation,
        "Calls, bids and award of a task's negotiation", "tasks", {200: answers.Negotiation}, query=LOCAL, permission=LOOKS,
    ),
    route(
        "offer_deadline", "POST", "/negotiations/{id}/offer", handlers.offer,
        "Offer another deadline: the next round begins",
        "tasks", {200: TaskState}, body=schema.OfferBody, body_required=True, permission=SUBMITS,
    ),
)  # fmt: skip
