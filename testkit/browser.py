"""A headless Chromium for the live page, which keeps what went wrong and what was asked for."""

import importlib.util
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

CHROMIUM: Final = Path("/usr/bin/chromium")


def missing() -> str:
    """What there is no browser for; empty when there is all."""
    if not CHROMIUM.exists():
        return f"{CHROMIUM} is missing: apt-get install chromium"
    if importlib.util.find_spec("playwright") is None:
        return "playwright is missing: pip install playwright (its own browsers are not needed)"
    return ""


@contextmanager
def browser() -> Iterator[Any]:
    """A playwright `Browser`. The sandbox is off, as Chromium has none for root; it only sees pages of this project."""
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path=str(CHROMIUM), args=["--no-sandbox", "--disable-gpu"])
        try:
            yield chromium
        finally:
            chromium.close()


class Watched:
    """A page of a node in a context of its own, without any cache: `errors` of its console, `outside` requests to others."""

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
        """Goes to a view, `tasks?status=ready` say, and waits until it shows something of its own."""
        self.page.goto(f"{self.url}/ui/#/{place}")
        self.page.locator("#view > :not([data-key=wait])").first.wait_for()

    def see(self, text: str, within: str = "main") -> None:
        """Waits until a text is shown."""
        self.page.locator(within).get_by_text(text).first.wait_for()

    def close(self) -> None:
        self._context.close()
