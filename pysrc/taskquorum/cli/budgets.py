"""Commands on budgets and quotas: `budget put research tokens=100000`, `quota put openai concurrency=8`."""

from __future__ import annotations

from typing import Any

from taskquorum.cli.documents import commands


def _budget(body: Any) -> Any:
    """Members are limits by unit, but for `parent`; a document from a file is as the API has it."""
    if not isinstance(body, dict) or "limits" in body:
        return body
    limits = {unit: limit for unit, limit in body.items() if unit != "parent"}
    return {"limits": limits} | ({"parent": body["parent"]} if "parent" in body else {})


budgets = commands("budgets", "What tasks may spend, by unit.", ("id", "parent", "units"), _budget)
quotas = commands(
    "quotas",
    "What providers allow to all agents together.",
    ("id", "requests_per_minute", "tokens_per_minute", "concurrency", "running", "closed_until"),
)
