"""Uses the chat example in a real browser, with its own agent and web server and the fake provider."""

import socket
import sys
from pathlib import Path

import pytest

from taskquorum.testing import LocalCluster
from tests.integrations.fake_provider import FakeProvider, Request
from tests.integrations.wire_formats import Reply
from tests.support import browser
from tests.support.ports import held_ports
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.external, pytest.mark.skipif(bool(browser.missing()), reason=browser.missing())]

EXAMPLE = Path(__file__).parents[2] / "examples" / "chat"
MARKUP = "<img src=x onerror=alert(1)>"
OPENING = f"Let me look up the order {MARKUP} for you."


def script(request: Request) -> Reply:
    last = request.body["messages"][-1]
    return Reply(f"Done: {last['content']}") if last["role"] == "tool" else Reply(OPENING, [("refund", {"order": MARKUP})])


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.timeout(400)
def test_a_refund_is_approved_after_a_reload_and_a_restart_of_the_web_server(
    cluster: LocalCluster, provider: FakeProvider
) -> None:
    provider.script = script
    provider.cut_off()  # The first response breaks off, so the page must discard its text.
    environment = {"TASKQUORUM_SERVER": cluster.url}
    uvicorn = [sys.executable, "-m", "uvicorn", "app:app", "--app-dir", str(EXAMPLE), "--timeout-graceful-shutdown", "1"]
    with (
        held_ports(1) as (port,),
        Process([sys.executable, str(EXAMPLE / "agent.py")], environment=environment),
        Process([*uvicorn, "--port", str(port)], environment=environment) as server,
        browser.browser() as chromium,
    ):
        until(lambda: is_listening(port), "the web server listens", 90)
        tab = browser.Watched(chromium, f"http://127.0.0.1:{port}")
        page = tab.page
        page.set_default_timeout(90_000)
        page.goto(tab.url)

        def say(text: str) -> None:
            page.get_by_label("Message").fill(text)
            page.get_by_role("button", name="Send").click()

        say(f"Refund {MARKUP}")
        for _ in range(2):
            tab.see("it waits for an answer", "#status")
            tab.see(f"Refund order {MARKUP}?")
            assert page.locator(".text").all_inner_texts() == [OPENING]
            assert page.locator(".user").all_inner_texts() == [f"Refund {MARKUP}"]
            assert page.locator("img").count() == 0
            page.reload()
        tab.see("it waits for an answer", "#status")
        assert tab.errors == []

        server.kill()
        server.start()
        until(lambda: is_listening(port), "the web server listens again", 90)
        page.get_by_role("button", name="Approve").click()
        tab.see("This reply cost 0.0", "#status")
        assert page.locator(".assistant > *").all_inner_texts() == [
            f"Order {MARKUP} was refunded.",
            f"Done: Order {MARKUP} was refunded.",
        ]

        say("Once more")
        page.get_by_role("button", name="Decline").click()
        page.locator(".result", has_text="Done: The refund was declined.").wait_for()
        assert (page.locator("img, .question").count(), tab.outside) == (0, [])
    assert len(provider.requests) == 5
