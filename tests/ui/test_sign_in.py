"""Tests signing in to the dashboard, and what a person of one tenant sees there, in a real browser."""

import time

import pytest

from taskquorum import Agent, Client, Task
from tests.support.browser import Watched
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.oidc_provider import DANA, FakeOidc

pytestmark = [pytest.mark.cluster, pytest.mark.external]
ADMIN = "0123456789abcdef" * 4


@pytest.fixture(scope="module")
def running_provider():
    with FakeOidc() as started:
        yield started


@pytest.fixture
def provider(running_provider):
    running_provider.reset()
    return running_provider


async def refund(ctx, order):
    return await ctx.ask(f"Refund {order}?", schema={"type": "boolean"})


async def explain(ctx, data):
    fields = {"reason": {"type": "string"}, "approved": {"type": "boolean"}}
    return await ctx.ask("Why?", schema={"type": "object", "properties": fields, "required": list(fields)})


@pytest.fixture(scope="module")
def node(chromium, running_provider):
    cluster = Cluster(1)
    (node,) = cluster.nodes.values()
    cluster.configure(f'admin_token = "{ADMIN}"\n{running_provider.settings(cluster.directory, node.url)}')
    node.token = ADMIN
    with cluster:
        agent = Agent(node.url, token=ADMIN, drain_grace_s=0)
        agent.add("refund", refund)
        agent.add("explain", explain)
        with agent_in_thread(agent):
            yield node


@pytest.fixture
def client(node):
    with Client(node.url, token=ADMIN) as admin:
        yield admin


@pytest.fixture
def page(chromium, node, provider):
    watched = Watched(chromium, node.url, viewport={"width": 1280, "height": 800})
    yield watched
    # The browser itself logs each rejected request.
    assert [error for error in watched.errors if "the server responded with a status" not in error] == []
    watched.close()


def ask(client, tenant, order):
    return client.wait(client.submit(Task("refund", order, tenant=tenant)).id, until="input_required").id


def sign_in(page, place="", url=None):
    page.page.goto(f"{url or page.url}/ui/#/{place}")
    page.page.get_by_role("button", name="Sign in").click()


def test_a_person_signs_in_sees_one_tenant_and_approves_under_their_own_name(client, page):
    ask(client, "globex", "the secret order")
    sign_in(page, "inbox?tenant=globex")
    page.see("No task of the tenant acme")
    page.see("You have no access to the tenant globex")
    assert page.page.url == f"{page.url}/ui/#/inbox?tenant=acme"
    page.errors.clear()
    task_id = ask(client, "acme", "order 7")
    page.see("Refund order 7?")
    page.see(f"You answer as {DANA['email']}")
    page.page.get_by_role("button", name="Yes", exact=True).click()
    assert client.wait(task_id).result is True
    page.open(f"tasks/{task_id}")
    page.page.get_by_role("treeitem").nth(1).click()
    page.see("Yes, by signing in")

    assert page.page.locator("#tenant option").all_inner_texts() == ["acme"]
    links = page.page.locator("nav[aria-label=Views] a:visible").evaluate_all("links => links.map(link => link.dataset.view)")
    assert links == ["tasks", "inbox", "conversations", "graphs", "schedules", "agents", "budgets", "locks", "conflicts"]
    for view in links:
        page.open(view)
        assert "globex" not in page.page.locator("#view").inner_text()
    page.open("cluster")
    page.see("needs access to all tenants")
    assert page.errors == []

    token_id = client.steps(task_id)[0]["answered_by"]["token"]
    page.page.get_by_role("button", name="Sign out").click()
    page.page.get_by_role("button", name="Sign in").wait_for()
    assert token_id not in [token["id"] for token in client.tokens()]


def test_an_entered_token_of_one_tenant_shows_that_tenant(client, page):
    ask(client, "initech", "order 8")
    page.page.goto(f"{page.url}/ui/#/inbox")
    page.page.get_by_role("dialog").get_by_label("Token").fill(client.create_token(["read"], tenant="initech")["token"])
    page.page.keyboard.press("Enter")
    page.see("Refund order 8?")
    page.page.get_by_role("button", name="Token…").click()
    page.page.get_by_role("dialog").get_by_label("Token").fill(ADMIN)
    page.page.keyboard.press("Enter")
    page.page.get_by_role("link", name="Cluster").wait_for()


def test_choosing_another_tenant_gets_that_tenants_rights(client, provider, page):
    provider.claims["groups"] = ["support", "interns"]
    ask(client, "globex", "order 9")
    sign_in(page, "inbox")
    page.see("No task of the tenant acme")
    page.page.get_by_label("Tenant").select_option("globex")
    page.see("Refund order 9?")
    newest = max(client.tokens(), key=lambda token: token["created_at"])
    assert (newest["tenant"], newest["scopes"]) == ("globex", ["read"])
    page.page.get_by_role("button", name="Yes", exact=True).last.click()
    page.see("your role for the tenant globex lacks the scope submit")
    page.page.locator(".inbox a.id").first.click()
    page.page.wait_for_url(f"{page.url}/ui/#/tasks/*tenant=globex*")


def test_a_typed_answer_survives_a_new_sign_in(client, provider, page):
    task = client.wait(client.submit(Task("explain", tenant="acme")).id, until="input_required")
    sign_in(page, f"tasks/{task.id}")
    page.page.get_by_label("reason").fill("Because é")
    client.revoke_token(max(client.tokens(), key=lambda token: token["created_at"])["id"])
    page.see("Your sign-in has ended", "dialog")
    # Delay the provider, so that the dashboard redraws the form after it has saved the draft and before the browser leaves.
    provider.faults["/auth"] = lambda: time.sleep(2.5) or {}
    with page.page.expect_response("**/sign-in", timeout=15_000), page.page.expect_navigation():
        page.page.get_by_role("button", name="Sign in").click()
    page.see("live", "#node")
    assert page.page.get_by_label("reason").input_value() == "Because é"
    page.page.get_by_label("No", exact=True).check()
    page.page.get_by_role("button", name="Send answer").click()
    assert client.wait(task.id).result == {"reason": "Because é", "approved": False}


def test_a_sign_in_that_starts_at_another_address_continues_at_the_registered_one(page):
    sign_in(page, "locks", page.url.replace("127.0.0.1", "localhost"))
    page.see(DANA["email"], "#person")
    assert page.page.url == f"{page.url}/ui/#/locks?tenant=acme"


@pytest.mark.parametrize(
    ("returned", "claims", "message"),
    [
        ({"state": "another"}, {}, "was not started in this tab"),
        ({"error": "access_denied", "error_description": "<b>No</b>"}, {}, "the provider refused it (<b>No</b>)"),
        ({"code": "used"}, {}, "did not accept the code"),
        ({}, {"groups": ["sales"]}, "has no role in this cluster"),
    ],
)
def test_a_failed_sign_in_says_why_and_leaves_no_code_in_the_address(provider, page, returned, claims, message):
    provider.faults["/auth"], provider.claims = lambda: returned, DANA | claims
    sign_in(page)
    page.see(message, "dialog")
    assert "code=" not in page.page.url
    assert page.page.evaluate("sessionStorage.getItem('taskquorum.token')") is None


def test_a_token_still_works_while_the_provider_is_down(provider, page):
    provider.faults["/.well-known/openid-configuration"] = lambda: (503, {})
    page.page.goto(f"{page.url}/ui/")
    page.see("responded with status 503", "dialog")
    page.page.get_by_role("dialog").get_by_label("Token").fill(ADMIN)
    page.page.keyboard.press("Enter")
    page.see("live", "#node")
