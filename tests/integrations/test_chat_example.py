"""Uses the support assistant in a real browser, with three nodes, its own agent and web server, and its scripted model."""

import json
import shutil
import socket
import subprocess
import sys
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from taskquorum import Client
from tests.support import browser
from tests.support.cluster import Cluster
from tests.support.ports import held_ports
from tests.support.process import Process
from tests.support.waiting import until

EXAMPLE = Path(__file__).parents[2] / "examples" / "chat"
MARKUP = "<img src=x onerror=alert(1)>"
OPENING = "Let me find out what has happened to order 42."
OFFER = "I am sorry about that. I can refund the full price, if you agree."
REFUNDED = [
    OPENING,
    "Checking the order: It was damaged on its way.",
    OFFER,
    "Refund: Order 42 was refunded.",
    "Order 42 was refunded. Is there anything else that I can do for you?",
]


def missing() -> str:
    has_types = ["node", "--eval", "process.exit(process.features.typescript ? 0 : 1)"]
    if not (shutil.which("node") and (EXAMPLE / "node_modules").exists()) or subprocess.run(has_types, check=False).returncode:
        return "the example needs its packages, and node 22.18 on the PATH. Run `make test-external`."
    return browser.missing()


pytestmark = [pytest.mark.cluster, pytest.mark.external, pytest.mark.skipif(bool(missing()), reason=missing())]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch):
    """The running example. `replies` has the text of every model call."""
    monkeypatch.syspath_prepend(EXAMPLE)
    import run
    import scripted_model

    run.build()
    replies, reply_to = [], scripted_model.reply_to

    def recording(messages):
        reply = (f"{MARKUP} " * 300, None, None) if messages[-1]["content"] == MARKUP else reply_to(messages)
        replies.append(reply[0])
        return reply

    monkeypatch.setattr(scripted_model, "reply_to", recording)
    monkeypatch.setattr(scripted_model, "WORD_S", 0.15)
    with ExitStack() as stack:
        cluster, (port,) = stack.enter_context(Cluster(timers={})), stack.enter_context(held_ports(1))
        client = stack.enter_context(Client(cluster.servers))
        client.put_budget("support", each={"money": "0.50 USD"}, period="month")
        environment = {"TASKQUORUM_SERVER": cluster.servers, "PORT": str(port)}
        environment |= stack.enter_context(scripted_model.scripted_model())
        agent = stack.enter_context(Process([sys.executable, str(EXAMPLE / "agent.py")], environment=environment))
        server = stack.enter_context(Process(["node", str(EXAMPLE / "server.ts")], environment=environment))
        until(lambda: is_listening(port), "the web server listens", 90)
        chromium = stack.enter_context(browser.browser())

        def visit():
            tab = browser.Watched(chromium, f"http://127.0.0.1:{port}")
            tab.page.context.set_default_timeout(90_000)
            tab.page.set_default_timeout(90_000)
            tab.page.goto(tab.url)
            return tab

        yield SimpleNamespace(cluster=cluster, client=client, agent=agent, server=server, replies=replies, visit=visit)


def say(page, text: str) -> None:
    page.get_by_label("Message").fill(text)
    page.get_by_role("button", name="Send").click()


def shows(page, *expected: str) -> None:
    shown = []

    def is_shown() -> bool:
        shown[:] = page.locator("article p").all_inner_texts()
        return shown == list(expected)

    try:
        until(is_shown, "the page shows the conversation", 60)
    except TimeoutError:
        assert shown == list(expected)


@pytest.mark.timeout(400)
def test_no_message_is_lost_or_doubled(shop, tmp_path: Path) -> None:
    tab, asked = shop.visit(), "Please refund order 42."
    first, second = tab.page, tab.page.context.new_page()
    second.goto(tab.url)
    say(first, asked)
    tab.see("Let me")
    first.reload()
    tab.see("I am sorry")
    shop.agent.kill()
    shop.agent.start()
    for page in (first, second):
        shows(page, asked, *REFUNDED[:3], "Refund order 42?")
    assert tab.errors == []

    stranger = shop.visit()
    stranger.see("Try “Order 42")
    (turn,) = shop.client.list(task_type="chat").items
    answer = {"id": f"{turn['id']}:{turn['questions'][0]['id']}", "approved": True}
    assert stranger.page.request.post(f"{tab.url}/api/chat/first/answer", data=answer).status == 409
    assert stranger.page.request.get(f"{tab.url}/api/chat/..%2F{turn['session'].replace('/', '%2F')}").json()["messages"] == []

    # While the approval waits, a version with other instructions is deployed, and the leader and the web server die.
    (tmp_path / "agent.py").write_text((EXAMPLE / "agent.py").read_text().replace("You are the support", "You are the friendly"))
    shop.agent.stop()
    shop.agent.command[-1], shop.agent.environment["CHAT_VERSION"] = str(tmp_path / "agent.py"), "2"
    shop.agent.environment["PYTHONPATH"] = str(EXAMPLE)
    shop.agent.start()
    shop.cluster.leader().kill()
    shop.server.kill()
    shop.server.start()
    until(lambda: is_listening(int(shop.server.environment["PORT"])), "the web server listens again", 90)
    second.reload()
    second.get_by_role("button", name="Approve").click()
    for page in (first, second):
        shows(page, asked, *REFUNDED)
    assert shop.replies == [OPENING, "It was damaged on its way.", OFFER, OFFER, REFUNDED[-1]]

    say(second, MARKUP)
    second.locator(".assistant").get_by_text(f"{MARKUP} {MARKUP}").wait_for()
    second.get_by_role("button", name="Stop").click()
    second.get_by_text("Stopped.").wait_for()
    partial = second.locator("article p").all_inner_texts()[-2]
    assert partial.startswith(MARKUP) and partial.count(MARKUP) < 300
    history = [asked, *REFUNDED, MARKUP, partial, "Stopped."]

    say(second, asked)
    second.get_by_role("button", name="Approve").wait_for()
    second.get_by_role("button", name="Stop").click()
    history += [asked, *REFUNDED[:3], "Refund: not finished", "Stopped."]
    shows(second, *history)

    say(second, asked)
    second.get_by_role("button", name="Approve").dblclick()
    history += [asked, *(text.replace("was refunded", "had already been refunded") for text in REFUNDED)]
    shows(second, *history)

    # Try two budget limits. The first leaves too little for a model call. The second is below the amount already spent, so the
    # turn does not even start.
    calls, spent = len(shop.replies), shop.client.budget(turn["budget"])["units"]["money"]["spent"]
    for limit in (spent + 100, 1):
        shop.client.put_budget(turn["budget"], {"money": limit})
        say(second, "Hello?")
        history += ["Hello?", "You have used up this month's allowance."]
        first.reload()
        for page in (first, second):
            shows(page, *history)
    assert (len(shop.replies), second.locator("img").count(), tab.outside) == (calls, 0, [])
    say(stranger.page, "Hello?")
    stranger.see("scripted stand-in")


@pytest.mark.timeout(300)
def test_one_command_starts_the_example_without_a_key() -> None:
    with held_ports(1) as (port,), Process([sys.executable, str(EXAMPLE / "run.py")], environment={"PORT": str(port)}):
        until(lambda: is_listening(port), "the web server listens", 200)
        message = json.dumps({"id": "1", "text": "Where is order 7?"}).encode()
        request = urllib.request.Request(f"http://127.0.0.1:{port}/api/chat/a", message, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=90) as response:
            assert b"It was damaged on its way. Is there anything else" in response.read()
    assert not is_listening(port)
