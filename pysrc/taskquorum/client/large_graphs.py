"""Fetches the remaining parts of a task's children or graph when the server has split up a large response."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

FETCHED_TOGETHER: Final = 8

Get = Callable[[str, Mapping[str, str]], Awaitable[Any]]
"""A function that takes a path and query parameters, and returns the response body with its blobs downloaded."""


async def whole_task(get: Get, path: str, params: Mapping[str, str]) -> dict[str, Any]:
    """Reads a task. If `params` ask for its children, all of them are fetched, each with its data and result."""
    task: dict[str, Any] = await get(path, params)
    cursor = task.pop("children_next_cursor", None)
    while cursor is not None:
        page = await get(path, {**params, "cursor": cursor})
        task["children"] += page["children"]
        cursor = page.get("children_next_cursor")
    incomplete = [child for child in task.get("children", ()) if "href" in child or "task_data_href" in child]
    consistency = {name: value for name, value in params.items() if name == "consistency"}
    for first in range(0, len(incomplete), FETCHED_TOGETHER):
        children = incomplete[first : first + FETCHED_TOGETHER]
        wholes = await asyncio.gather(*(get(f"/tasks/distributed/{child['id']}", consistency) for child in children))
        for child, whole in zip(children, wholes, strict=True):
            for address, value in (("href", "result"), ("task_data_href", "task_data")):
                if child.pop(address, None):
                    child[value] = whole[value]
    return task


async def whole_graph(get: Get, path: str) -> dict[str, Any]:
    """Reads all pages of a graph."""
    graph: dict[str, Any] = await get(path, {})
    cursor = graph.pop("next_cursor", None)
    while cursor is not None:
        page = await get(path, {"cursor": cursor})
        # A dependency outside the graph appears on every page that has an edge from it, so duplicates are removed.
        graph["nodes"] = list({node["id"]: node for node in (*graph["nodes"], *page["nodes"])}.values())
        graph["edges"] += page["edges"]
        cursor = page.get("next_cursor")
    return graph
