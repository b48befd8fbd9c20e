"""Tests the dashboard's pages for conversations, turns and a customer's spending."""

import pytest

from taskquorum import Task, TaskFailed
from taskquorum.agent.steps.model_costs import warn
from tests.support.conversations import chat, message, talk
from tests.ui.pages import MARKUP, fact, fits_a_phone, serving

pytestmark = [pytest.mark.cluster, pytest.mark.external]


def follow(page, name):
    page.page.locator("main").get_by_role("link", name=name, exact=True).first.click()


def search(page, prefix):
    page.page.get_by_role("searchbox").fill(prefix)
    page.page.keyboard.press("Enter")
    page.page.wait_for_function("() => document.querySelectorAll('main tbody tr').length === 1")


def test_a_conversation_is_found_read_and_followed(node, client, page):
    client.update_session("bob/other")
    with serving(node, chat):
        talk(client, "ann/ü ?#%")
        page.open("conversations")
        search(page, "ann/")
        follow(page, "A damaged parcel")
        for text in ("Where is order 42?", "0.0042 USD", "I can refund that order.", "Refund order 42?"):
            page.see(text)
        client.update_session("ann/ü ?#%", append=[{"chat": 1, "messages": [message("assistant", MARKUP + "x" * 300)]}])
        page.see(MARKUP)
        assert fits_a_phone(page)
        client.give_input(client.session("ann/ü ?#%")["current_turn"], True)
        page.page.get_by_text("Added during this turn").wait_for(state="detached")
    assert page.page.locator(".chat-fold > summary").all_text_contents() == ["find_order completed", "refund completed"]
    assert page.page.locator("main img").count() == 0


def test_a_failed_reply_and_a_customers_own_question_stand_out(node, client, page):
    async def replies(ctx, is_failing):
        if not is_failing:
            await ctx.ask("Refund order 42?", name="ui:1", schema={"type": "boolean"})
        ctx.add_cost(money=4_200)
        warn(ctx, "reply_failed", "the model is down")

    with serving(node, replies):
        client.submit(Task("replies", True, session="zoe/failed"), wait=True)
        client.wait(client.submit(Task("replies", False, session="zoe/asked")).id, until="input_required", timeout_s=30)
    page.open("conversations")
    search(page, "zoe/f")
    page.see("reply failed")
    page.see("0.0042 USD")
    follow(page, "zoe/failed")
    page.see("the model is down")
    assert page.page.locator(".chat-facts .state").all_text_contents() == ["reply failed"]
    page.open("conversations/zoe%2Fasked")
    page.see("You would answer in their place.")


def test_a_long_session_pages_back_and_shows_any_item(node, client, page):
    odd = {"chat": 1, "turn": 5, "messages": [{"role": {}, "parts": [{"type": "text", "text": {"toString": 1}}]}]}
    client.update_session("long", append=[{"chat": 1, "messages": [message("user", "oldest")]}, *[None] * 18, 2**63 + 1])

    async def appends(ctx, item):
        ctx.session.append(item)

    with serving(node, appends):
        client.submit(Task("appends", odd, session="long"), wait=True)
    page.open("conversations/long")
    page.see(str(2**63 + 1))
    follow(page, "Earlier messages")
    page.see("oldest")
    assert page.page.locator(".chat-message").count() == 1


def test_a_lost_turn_precedes_a_later_message(client, page):
    client.cancel(client.submit(Task("without-agent", {"message": message("user", "Anyone?")}, session="lost")).id)
    client.update_session("lost", append=[{"chat": 1, "messages": [message("assistant", "I am here.")]}])
    page.open("conversations/lost")
    page.see("I am here.")
    shown = page.page.locator("main").inner_text()
    assert shown.index("Anyone?") < shown.index("I am here.")


def test_a_turn_links_to_its_neighbours_and_offers_no_refused_retry(node, client, page):
    async def fails(ctx, text):
        await ctx.step("first", str)
        raise TaskFailed("broken", f"no reply to {text}", retryable=False)

    with serving(node, fails):
        older, newer = (client.submit(Task("fails", text, session="plain"), wait=True).id for text in ("one", "two"))
    retry = page.page.get_by_role("button", name="Retry")
    page.open(f"tasks/{older}")
    assert retry.count() == 0
    follow(page, "Next turn")
    page.see(newer)
    assert retry.count() == 1
    follow(page, "Previous turn")
    page.see(older)
    follow(page, "plain")
    page.see("Data of fails")
    page.see("no reply to two")


def test_a_customers_split_is_shown_and_their_limit_is_raised(node, client, page):
    with serving(node, chat):
        talk(client, "eve/1")
    page.open("budgets/support")
    page.see("Customers, this period")
    page.open("budgets")
    search(page, "support/e")
    follow(page, "Spending and limits")
    page.see("gpt-4o")
    assert fact(page.page, "Limits") == "5.00 USD" and fits_a_phone(page)
    page.page.get_by_role("button", name="Change limits…").click()
    page.page.get_by_label("money (USD)").fill("7.5")
    page.page.keyboard.press("Enter")
    page.see("7.50 USD")
    budget = client.budget("support/eve")
    assert (budget["parent"], budget["period"], budget["units"]["money"]["spent"]) == ("support", "month", 8_400)
