"""Routes for questions to people, signals and negotiations."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.common.protocol import BODY_BYTES_MAX
from taskquorum_server.auth.permissions import LOOKS, READS, SHARES, SUBMITS, WORKS
from taskquorum_server.features.human_input import answers, handlers, inbox, schema
from taskquorum_server.features.tasks.answers import TaskState
from taskquorum_server.http import query
from taskquorum_server.http.route_table import IDEMPOTENCY, LOCAL, queries, route

ROUTES: Final = (
    route(
        "suspend_task", "POST", "/tasks/{id}/suspend", handlers.suspend,
        "End the attempt with a question (docs/guides/approvals.md)",
        "agents", {200: TaskState}, body=schema.SuspendBody, body_required=True, body_bytes_max=2 * BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "answer_task", "POST", "/tasks/{id}/input", handlers.give_input, "Answer a task's question",
        "tasks", {200: TaskState}, query=queries(
            query.integer("question", 1, (1 << 53) - 1, "The question's id. Needed once the task has asked a second question."),
            query.integer("epoch", 0, (1 << 32) - 1, "The task's epoch when the question was read."),
            query.text("by", 60, "The name of the person who answers. With a token from a sign-in, it is ignored."),
        ), body=Any, body_required=True, permission=SUBMITS,
    ),
    route(
        "get_inbox", "GET", "/inbox", inbox.get_inbox, "List the open questions and budget requests", "tasks",
        {200: inbox.Inbox}, query=queries(
            query.TENANT, query.LIMIT, query.CURSOR, query.CONSISTENCY,
            query.boolean("count_only", "Return only the page's `count`, and leave its lists empty."),
        ), permission=READS,
    ),
    route(
        "signal_task", "POST", "/tasks/{id}/signals/{name}", handlers.signal_task, "Queue a signal for one task", "tasks",
        {200: TaskState}, headers=IDEMPOTENCY, body=Any, body_required=True, permission=SHARES,
    ),
    route(
        "send_signal", "POST", "/signals/{name}", handlers.signal, "Send a signal to every task that waits for it", "tasks",
        {200: answers.SignalSent}, query=queries(query.TENANT), body=Any, body_required=True, permission=SHARES,
    ),
    route(
        "get_negotiation", "GET", "/negotiations/{id}", handlers.negotiation,
        "Get the bids and the award of a task's negotiation", "tasks", {200: answers.Negotiation}, query=LOCAL, permission=LOOKS,
    ),
    route(
        "offer_deadline", "POST", "/negotiations/{id}/offer", handlers.offer,
        "Offer a new deadline and start the next round of bids",
        "tasks", {200: TaskState}, body=schema.OfferBody, body_required=True, permission=SUBMITS,
    ),
)  # fmt: skip
