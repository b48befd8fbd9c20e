"""Calls on budgets and quotas."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import LOOKS, OPERATES, WORKS
from taskquorum_server.features.budgets import handlers, schema
from taskquorum_server.features.tasks.answers import TaskState
from taskquorum_server.http.route_table import IDEMPOTENCY, document_routes, route

ROUTES: Final = (
    route(
        "reserve_budget", "POST", "/tasks/{id}/spend", handlers.spend, "Reserve more of the task's budget", "agents",
        {200: TaskState}, headers=IDEMPOTENCY, body=schema.SpendBody, body_required=True, permission=WORKS,
    ),
    *document_routes(
        "/budgets", handlers.BUDGETS, schema.BudgetPut, schema.BudgetShown, "budget (docs/budgets.md)", read=LOOKS,
        write=OPERATES,
    ),
    *document_routes("/quotas", handlers.QUOTAS, schema.QuotaPut, schema.QuotaShown, "quota", read=LOOKS, write=OPERATES),
)  # fmt: skip
