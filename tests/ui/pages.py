"""Helpers that run tasks for the dashboard and read its pages."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from taskquorum import Agent
from tests.support.browser import Watched
from tests.support.cluster import Node
from tests.support.fleet import agent_in_thread

MARKUP = "<img src=x onerror=alert(1)>"


def serving(node: Node, *functions: Callable[..., Any], **options: Any) -> AbstractContextManager[None]:
    """Runs an agent with one task type for each function."""
    agent = Agent(node.url, slots=4, drain_grace_s=0, **options)
    for function in functions:
        agent.add(function.__name__, function)
    return agent_in_thread(agent)


def select(page: Watched, name: str) -> Any:
    """Clicks the first row with this name, and returns the details once they show it."""
    page.page.get_by_role("tree").get_by_text(name, exact=True).first.click()
    details = page.page.get_by_role("region", name="Details")
    details.locator("h2").get_by_text(name, exact=True).wait_for()
    return details


def fact(place: Any, name: str) -> str:
    return str(place.locator(f"dl.facts > [data-key='{name}'] dd").first.inner_text())


def fits_a_phone(page: Watched) -> bool:
    page.page.set_viewport_size({"width": 360, "height": 740})
    return bool(page.page.evaluate("document.documentElement.scrollWidth") <= 360)


def shows_tasks(page: Watched, *ids: str) -> None:
    """Waits until the list has exactly these tasks."""
    keys = "[...document.querySelectorAll('.results tr[data-key]')].map((row) => row.dataset.key).sort().join()"
    page.page.wait_for_function(f"(ids) => document.querySelector('.results') && {keys} === ids", arg=",".join(sorted(ids)))
