"""Routes for budgets and quotas."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import LOOKS, OPERATES, WORKS
from taskquorum_server.features.budgets import handlers, schema
from taskquorum_server.features.tasks.answers import TaskState
from taskquorum_server.http import query
from taskquorum_server.http.route_table import IDEMPOTENCY, LOCAL, OF_TENANT, document_routes, route

_INCLUDE: Final = query.choice("include", ("split",), "Add the spending by task type and model.")

ROUTES: Final = (
    route(
        "reserve_budget", "POST", "/tasks/{id}/spend", handlers.spend, "Reserve more of the task's budget", "agents",
        {200: TaskState}, headers=IDEMPOTENCY, body=schema.SpendBody, body_required=True, permission=WORKS,
    ),
    route(
        "get_task_cost", "GET", "/tasks/{id}/cost", handlers.cost, "Get the total cost of a task and its children", "tasks",
        {200: schema.TaskCost}, query=LOCAL, permission=LOOKS,
    ),
    *document_routes(
        "/budgets", handlers.BUDGETS, schema.BudgetPut, schema.BudgetShown, "budget (docs/guides/budgets.md)", read=LOOKS,
        write=OPERATES, read_query=(_INCLUDE,), list_query=(query.PREFIX,),
    ),
    route(
        "answer_budget", "POST", "/budgets/{id}/answer", handlers.answer, "Answer an exhausted budget's question", "operator",
        {200: schema.BudgetShown}, query=OF_TENANT, body=schema.BudgetAnswer, body_required=True, permission=OPERATES,
    ),
    route(
        "reset_budget", "POST", "/budgets/{id}/reset", handlers.reset, "Set a budget's spent amounts to zero", "operator",
        {200: schema.BudgetShown}, query=OF_TENANT, permission=OPERATES,
    ),
    *document_routes("/quotas", handlers.QUOTAS, schema.QuotaPut, schema.QuotaShown, "quota", read=LOOKS, write=OPERATES),
)  # fmt: skip
