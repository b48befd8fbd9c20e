"""Runs the dashboard in headless Chromium, and records console errors and requests to other hosts."""

import importlib.util
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

CHROMIUM: Final = Path("/usr/bin/chromium-headless-shell")
"""A build of Chromium without a user interface. The tests take about twice as long in the full browser."""


def missing() -> str:
    """Returns a message that names the missing browser dependency, or an empty string if nothing is missing."""
    if not CHROMIUM.exists():
        return f"{CHROMIUM} is missing. Run `apt-get install chromium-headless-shell`."
    if importlib.util.find_spec("playwright") is None:
        return "playwright is missing. Run `pip install playwright` (its bundled browsers are not needed)."
    return ""


@contextmanager
def browser() -> Iterator[Any]:
    """Yields a Playwright `Browser`.

    The sandbox is disabled because Chromium does not support it for root. The browser only loads this project's pages.
    """
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=str(CHROMIUM), args=["--no-sandbox", "--disable-gpu"])
        try:
            yield chromium
        finally:
            chromium.close()


class Watched:
    """A browser page for one node, in a fresh context with an empty cache.

    `errors` collects console errors and warnings, and `outside` collects requests to other hosts.
    """

    def __init__(self, chromium: Any, url: str, **context: Any) -> None:
        self.url = url
        self.errors: list[str] = []
        self.outside: list[str] = []
        self._context = chromium.new_context(**context)
        self.page = self._context.new_page()
        self.page.set_default_timeout(15_000)
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))
        self.page.on("console", lambda said: self.errors.append(said.text) if said.type in ("error", "warning") else None)
        self.page.on("request", lambda request: None if request.url.startswith(url) else self.outside.append(request.url))

    def open(self, place: str = "") -> None:
        """Opens a view, such as `tasks?status=ready`, and waits until it has loaded."""
        self.page.goto(f"{self.url}/ui/#/{place}")
        # A view can start with an empty part, such as the totals of a day without tasks.
        self.page.locator("#view > :not([data-key=wait]):visible").first.wait_for()

    def see(self, text: str, within: str = "main") -> None:
        """Waits until `text` is visible."""
        self.page.locator(within).get_by_text(text).first.wait_for()

    def first_load_bytes(self) -> int:
        """Returns the size of the finished responses, including their headers.

        Each address counts once, because an open view loads its data again every second.
        """
        entries = "[...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')]"
        sizes: dict[str, int] = {}
        for address, size in self.page.evaluate(f"{entries}.map(one => [one.name, one.transferSize])"):
            sizes.setdefault(address, size)
        return sum(sizes.values())

    def close(self) -> None:
        self._context.close()
