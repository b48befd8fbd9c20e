"""Uses the support assistant in a real browser, with each of its agents, its web server and its scripted model."""

import base64
import shutil
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from taskquorum import Client
from taskquorum.testing import LocalCluster
from tests.support import browser
from tests.support.cluster import Cluster
from tests.support.ports import held_ports
from tests.support.process import Process
from tests.support.waiting import PATIENCE, until

EXAMPLE = Path(__file__).parents[2] / "examples" / "chat"
WAIT_S = 60
PIXEL = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
MARKUP = "<img src=x onerror=alert()>"
ASKED = "Please refund order 42."
OPENING = "Let me find out what has happened to order 42."
OFFER = "I am sorry about that. I can refund the full price, if you agree."
OFFERED = [ASKED, OPENING, "Order 42 was shipped on Monday and damaged at the depot.", OFFER]
CLOSING = "Is there anything else that I can do for you?"
GREETING = "I am a scripted stand-in for a model. Ask me about returns, or to track or refund an order by its number."
THANKS = "Thank you for the file. Which order is it about?"
USED_UP = "Not enough of this month's allowance is left for this reply."


def missing() -> str:
    has_types = ["node", "--eval", "process.exit(process.features.typescript ? 0 : 1)"]
    if not (shutil.which("node") and (EXAMPLE / "node_modules").exists()) or subprocess.run(has_types, check=False).returncode:
        return "the example needs its packages, and Node.js 26 on the PATH. Run `make test-external`."
    return browser.missing()


pytestmark = [pytest.mark.cluster, pytest.mark.external, pytest.mark.skipif(bool(missing()), reason=missing())]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Model:
    """Records the scripted model's replies. The reply `held` pauses after ten characters until `released` is set."""

    def __init__(self) -> None:
        self.replies: list[str] = []
        self.held = ""
        self.released = threading.Event()

    def words_of(self, text: str):
        self.replies.append(text)
        yield text[:10]
        if text == self.held:
            self.released.wait(WAIT_S * PATIENCE)
        yield text[10:]


@pytest.fixture(scope="module")
def example():
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(EXAMPLE)
        import run
        import scripted_model

    run.build()
    return SimpleNamespace(run=run, scripted_model=scripted_model)


@pytest.fixture
def model(example, monkeypatch: pytest.MonkeyPatch):
    model = Model()
    monkeypatch.setattr(example.scripted_model, "words_of", model.words_of)
    yield model
    model.released.set()


@pytest.fixture(scope="module", params=["python", "typescript"])
def shop(example, request: pytest.FixtureRequest):
    """The example on three nodes. Tests share it, because each of them is another customer."""
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(timers={}))
        (port,) = stack.enter_context(held_ports(1))
        client = stack.enter_context(Client(cluster.servers))
        client.put_budget("support", each={"money": "0.50 USD"}, period="month")
        environment = {"TASKQUORUM_SERVER": cluster.servers, "PORT": str(port)}
        environment |= stack.enter_context(example.scripted_model.scripted_model())
        agent = stack.enter_context(Process(example.run.AGENTS[request.param], environment=environment))
        server = stack.enter_context(Process(example.run.SERVER, environment=environment))
        yield SimpleNamespace(cluster=cluster, client=client, agent=agent, server=server, port=port)


@pytest.fixture
def visit():
    """Opens the page as a new customer."""
    with browser.browser() as chromium:

        def open_page(port: int) -> browser.Watched:
            until(lambda: is_listening(port), "the web server listens", WAIT_S)
            tab = browser.Watched(chromium, f"http://127.0.0.1:{port}")
            tab.page.context.set_default_timeout(WAIT_S * PATIENCE * 1000)
            tab.page.set_default_timeout(WAIT_S * PATIENCE * 1000)
            tab.page.goto(f"{tab.url}/?chat=first")
            tab.see("How can we help?")
            return tab

        yield open_page


@contextmanager
def one_command(language: str, log: Path | None = None, **environment: str):
    command = [sys.executable, str(EXAMPLE / "run.py"), "--agent", language]
    with held_ports(1) as (port,), Process(command, log, environment | {"PORT": str(port)}):
        yield port
    assert not is_listening(port)


def button(page, name: str):
    return page.get_by_role("button", name=name, exact=True)


def say(page, text: str) -> None:
    page.get_by_label("Message").fill(text)
    button(page, "Send").click()


def shows(page, *expected: str, is_replying: bool = False) -> None:
    def read() -> tuple[bool, list[str]]:
        return button(page, "Stop").is_visible(), page.locator("article p").all_inner_texts()

    wanted = (is_replying, list(expected))
    try:
        until(lambda: read() == wanted, "the page shows the conversation", WAIT_S)
    except TimeoutError:
        assert read() == wanted


def newest_turn(shop):
    return shop.client.list(task_type="chat").items[0]


def millionths(element) -> float:
    return float(element.inner_text().removeprefix("$")) * 1e6


@pytest.mark.timeout(300)
def test_failures_lose_or_double_no_message_and_no_payment(shop, model, visit) -> None:
    tab = visit(shop.port)
    first = tab.page
    second = first.context.new_page()
    second.goto(first.url)
    second.get_by_text("How can we help?").wait_for()
    model.held = OFFER
    say(first, ASKED)
    tab.see("I am sorry")
    first.reload()
    for page in (first, second):
        shows(page, *OFFERED[:-1], "I am sorry", is_replying=True)
    shop.agent.kill()
    model.released.set()
    shop.agent.start()
    for page in (first, second):
        shows(page, *OFFERED, "This needs your approval.", is_replying=True)
    assert tab.errors == []

    turn = newest_turn(shop)
    stranger = visit(shop.port).page.request
    answer = {"id": f"{turn['id']}:{turn['questions'][0]['id']}", "approved": True}
    assert stranger.get(f"{tab.url}/api/account").json()["conversations"] == []
    for name in ("first", f"../{turn['session']}".replace("/", "%2F")):
        route = f"{tab.url}/api/chat/{name}"
        assert stranger.get(route).json()["messages"] == []
        assert stranger.get(f"{route}/stream").status == 204
        assert stranger.post(f"{route}/answer", data=answer).status == 409
        assert stranger.post(f"{route}/stop", data={}).status == 409

    # While the approval waits, a new version is deployed, and the leader and the web server die.
    shop.agent.stop()
    shop.agent.environment["CHAT_VERSION"] = "2"
    shop.agent.start()
    leader = shop.cluster.leader()
    leader.kill()
    shop.server.kill()
    shop.server.start()
    until(lambda: is_listening(shop.port), "the web server listens again", WAIT_S)
    second.reload()
    button(second, "Approve").dblclick()
    for page in (first, second):
        shows(page, *OFFERED, "Order 42 was refunded.", CLOSING)
    assert model.replies == [OPENING, OFFER, OFFER, CLOSING]
    leader.start()

    spent = shop.client.budget(turn["budget"])["units"]["money"]["spent"]
    assert spent > 100
    assert millionths(first.locator(".cost")) == pytest.approx(spent, abs=51)
    assert millionths(first.locator(".allowance strong")) == pytest.approx(500_000 - spent, abs=51)

    (payment,) = shop.client.kv_list("refunds/").items
    button(first, "Regenerate").click()
    button(second, "Approve").click()
    history = [*OFFERED, "Order 42 had already been refunded.", CLOSING]
    for page in (first, second):
        shows(page, *history)
    assert list(shop.client.kv_list("refunds/").items) == [payment]

    # The first limit leaves too little for a model call. The second is overdrawn, so the turn does not even start.
    model.replies.clear()
    spent = shop.client.budget(turn["budget"])["units"]["money"]["spent"]
    for limit in (spent + 100, 1):
        shop.client.put_budget(turn["budget"], {"money": limit})
        say(second, "Hello?")
        history += ["Hello?", USED_UP]
        for page in (first, second):
            shows(page, *history)
    button(first, "Edit").first.click()
    say(first, "An edit")
    tab.see(USED_UP, within="output")
    shows(first, *history)
    assert first.get_by_label("Message").input_value() == "An edit"
    assert model.replies == []
    assert tab.outside == []


@pytest.mark.timeout(300)
def test_a_customer_stops_edits_attaches_and_pages_back(shop, model, visit) -> None:
    tab = visit(shop.port)
    page = tab.page
    model.held = GREETING
    say(page, MARKUP)
    tab.see(GREETING[:10])
    button(page, "Stop").click()
    shows(page, MARKUP, GREETING[:10], "Stopped.")
    assert page.locator("img").count() == 0
    model.released.set()

    say(page, ASKED)
    button(page, "Approve").wait_for()
    button(page, "Stop").click()
    shows(page, MARKUP, GREETING[:10], "Stopped.", *OFFERED, "Not approved.", "Stopped.")
    button(page, "Regenerate").click()
    button(page, "Decline").click()
    shows(page, MARKUP, GREETING[:10], "Stopped.", *OFFERED, "Not approved.", CLOSING)
    turn = newest_turn(shop)
    assert not shop.client.kv_list(f"refunds/{turn['task_data']['customer']}").items

    button(page, "Edit").first.click()
    page.locator("[type=file]").set_input_files({"name": "box.png", "mimeType": "image/png", "buffer": base64.b64decode(PIXEL)})
    tab.see("box.png")
    say(page, "Look")
    history = ["Look", THANKS]
    shows(page, *history)
    assert tab.errors == []

    # A message whose request is lost returns to the input. If only the response is lost, it does not.
    def lose_response(route) -> None:
        route.fetch()
        route.abort()

    page.route("**/api/chat/first", lambda route: route.abort() if route.request.method == "POST" else route.continue_())
    say(page, "Hello")
    tab.see("The server could not be reached.")
    shows(page, *history)
    assert page.get_by_label("Message").input_value() == "Hello"
    page.route("**/api/chat/first", lose_response, times=1)
    button(page, "Send").click()
    history += ["Hello", GREETING]
    shows(page, *history)
    assert page.get_by_label("Message").input_value() == ""

    def add_notes(texts: list[str]) -> None:
        messages = [{"id": text, "role": "assistant", "parts": [{"type": "text", "text": text}]} for text in texts]
        shop.client.update_session(turn["session"], append=[{"chat": 1, "messages": [message]} for message in messages])

    notes = [f"Note {number}" for number in range(10)]
    add_notes(notes)
    page.get_by_role("link", name="New conversation").click()
    tab.see("How can we help?")
    page.get_by_role("link", name=MARKUP).click()
    shows(page, *notes)
    button(page, "Show earlier messages").click()
    shows(page, *history, *notes)
    add_notes([MARKUP])
    shows(page, *history, *notes, MARKUP)
    assert page.locator("img").get_attribute("src") == f"data:image/png;base64,{PIXEL}"
    assert button(page, "Show earlier messages").count() == 0


@pytest.mark.timeout(300)
@pytest.mark.parametrize("language", ["python", "typescript"])
def test_one_command_starts_a_demo_whose_agent_can_be_killed(example, visit, language: str, tmp_path: Path) -> None:
    log = tmp_path / "log"
    with one_command(language, log) as port:
        tab = visit(port)
        button(tab.page, "How do returns work?").click()
        tab.see("You can")
        button(tab.page, "Kill the agent").click()
        shows(tab.page, "How do returns work?", example.scripted_model.POLICY)
        assert log.read_text().count("Killed the agent") == 1
        tab.page.get_by_text("for the interrupted request").wait_for()
        assert tab.errors == []


@pytest.mark.timeout(300)
@pytest.mark.parametrize("own", ["model", "cluster"])
def test_the_agent_cannot_be_killed_with_your_own(example, visit, own: str) -> None:
    with ExitStack() as stack:
        if own == "model":
            environment = stack.enter_context(example.scripted_model.scripted_model()) | {"CHAT_MODEL": "gpt-4o-mini"}
        else:
            environment = {"TASKQUORUM_SERVER": stack.enter_context(LocalCluster()).url}
        tab = visit(stack.enter_context(one_command("typescript", **environment)))
        assert button(tab.page, "Kill the agent").count() == 0
        assert tab.page.request.post(f"{tab.url}/api/kill-agent", data={}).status == 404
