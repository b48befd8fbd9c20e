"""Tests that an answer never applies to data that has changed since the question (invariants.md: answer-fits-its-data)."""

import pytest

from taskquorum import Dag, TaskFailed
from tests.support.replaying import assert_failed, in_both_modes, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def next_question(site, task_id, after=None):
    def shown():
        question = site.client.get(task_id).raw.get("waits_for") or {}
        return question if question.get("prompt") and question["id"] != (after and after["id"]) else None

    return until(shown, "the task asks")


def answer(site, task_id, question, value=True):
    site.client.give_input(task_id, value, question=question["id"])


def payment(paid, *, shows_price=False, options=lambda price: {}):
    async def pay(ctx, key):
        price = await ctx.read(key)
        if await ctx.ask(f"Pay {price}?" if shows_price else "Pay?", name="approve", **options(price)):
            await ctx.effect("pay", paid.append, price)

    return pay


@in_both_modes
@pytest.mark.parametrize("shows_price", [False, True])
@pytest.mark.parametrize("approves_again", [False, True])
def test_a_changed_price_is_asked_again_and_shown(site, shows_price, approves_again):
    paid, key = [], site.prefix
    site.client.kv_put(key, 10)
    task_id = site.submit(payment(paid, shows_price=shows_price), key)
    first = next_question(site, task_id)
    site.reach(task_id, "input_required")
    site.client.kv_put(key, 9000)
    answer(site, task_id, first)
    second = next_question(site, task_id, first)
    assert "change" not in first and "from 10 to 9000" in second["change"] and not paid
    answer(site, task_id, second, approves_again)
    assert site.finish(task_id).succeeded and paid == [9000] * approves_again


@pytest.mark.parametrize("kept_in", ["step", "checkpoint"])
def test_a_price_that_the_replay_does_not_read_again_is_asked_again(site, kept_in):
    paid, key = [], site.prefix

    async def pay(ctx, data):
        if kept_in == "step":
            price = await ctx.step("quote", lambda: ctx.read(key).value)
        elif (price := ctx.checkpoint) is None:
            await ctx.save_checkpoint(price := await ctx.read(key))
        if await ctx.ask(f"Pay {price}?"):
            await ctx.effect("pay", paid.append, price)

    site.client.kv_put(key, 10)
    task_id = site.submit(pay)
    site.reach(task_id, "input_required")
    site.client.kv_put(key, 9000)
    assert site.finish(task_id, {"Pay 10?": True, "Pay 9000?": False}).succeeded
    assert (site.asked, paid) == (["Pay 10?", "Pay 9000?"], [])


def test_a_price_that_changes_between_the_answer_and_the_replay_is_asked_again(site):
    paid, key = [], site.prefix
    site.client.kv_put(key, 10)
    task_id = site.submit(pay := payment(paid), key)
    site.reach(task_id, "input_required")
    site.stop_agents()
    answer(site, task_id, next_question(site, task_id))
    site.client.kv_put(key, 9000)
    site.serve(pay)
    assert site.finish(task_id, {"Pay?": False}).succeeded
    assert (site.asked, paid) == (["Pay?"], [])


def test_the_tasks_own_writes_do_not_outdate_an_answer(site):
    key = site.prefix

    def count(ctx, data):
        for _ in range(3):
            ctx.step("write", lambda value: site.client.kv_put(key, value) and None, ctx.read(key).value + 1)
            ctx.ask("Go on?")
        return ctx.read(key).value

    site.client.kv_put(key, 0)
    assert (result_of(site.run(count, answers={"Go on?": True})), len(site.asked)) == (3, 3)


def test_the_third_change_fails_the_task_and_match_rescues_it(site):
    paid, key, options = [], site.prefix, {}
    site.client.kv_put(key, 0)
    task_id = site.submit(payment(paid, options=lambda price: options), key, retry={"max_attempts": 9, "backoff_ms": 1})
    question = None
    for price in (1, 2, 3):
        question = next_question(site, task_id, question)
        site.reach(task_id, "input_required")
        site.client.kv_put(key, price)
        answer(site, task_id, question)
    assert_failed(site.finish(task_id), "stale_read", "match=")
    assert not paid

    options["match"] = "any price"
    site.client.retry(task_id)
    question = next_question(site, task_id, question)
    site.reach(task_id, "input_required")
    site.client.kv_put(key, 4)
    answer(site, task_id, question)
    assert site.finish(task_id).succeeded and paid == [4]


@pytest.mark.parametrize(("new_price", "questions"), [(20, 1), (9000, 2)])
def test_an_answer_lasts_while_its_match_is_unchanged(site, new_price, questions):
    paid, key = [], site.prefix
    site.client.kv_put(key, 10)
    task_id = site.submit(payment(paid, options=lambda price: {"match": price < 100}), key)
    site.reach(task_id, "input_required")
    site.client.kv_put(key, new_price)
    assert site.finish(task_id, {"Pay?": True}).succeeded
    assert (paid, len(site.asked)) == ([new_price], questions)


@pytest.mark.parametrize("how", ["retry", "fork"])
def test_new_data_is_asked_again(site, how):
    paid = []

    async def pay(ctx, order):
        is_approved = await ctx.ask("Pay?")
        await ctx.step("check", int, order["account"])
        if is_approved:
            await ctx.effect("pay", paid.append, order["price"])

    task = site.run(pay, {"price": 10, "account": "unknown"}, answers={"Pay?": True}, retry={"max_attempts": 1})
    options = {"from_step": site.number_of(task.id, "check")} if how == "fork" else {}
    again = getattr(site.client, how)(task.id, data={"price": 9000, "account": "7"}, **options)["id"]
    question = next_question(site, again)
    assert "data has changed" in question["change"]
    answer(site, again, question, False)
    assert site.finish(again).succeeded and not paid


def test_a_retry_with_new_data_discards_the_checkpoint(site):
    async def total(ctx, prices):
        done = ctx.checkpoint or []
        for price in prices[len(done) :]:
            if price < 0:
                raise TaskFailed("negative", retryable=False)
            done.append(price)
            await ctx.save_checkpoint(done)
        return sum(done)

    task = site.run(total, [1, 2, -3])
    site.client.retry(task.id, data=[10, 20, 30])
    assert result_of(site.finish(task.id)) == 60


def test_a_retry_from_a_step_discards_a_later_checkpoint(site):
    drafts = ["bad", "good"]

    async def write(ctx, data):
        if ctx.checkpoint is None:
            await ctx.save_checkpoint(draft := await ctx.step("draft", lambda: drafts.pop(0)))
            return draft
        return ctx.checkpoint

    task = site.run(write)
    site.client.retry(task.id, from_step=site.number_of(task.id, "draft"))
    assert result_of(site.finish(task.id)) == "good"


def test_a_new_result_of_a_dependency_is_asked_again(site):
    paid = []

    async def quote(ctx, price):
        if not price:
            raise TaskFailed("no_quote", retryable=False)
        return price

    async def pay(ctx, data):
        is_approved = await ctx.ask("Pay?")
        if not (price := ctx.inputs.get("quote")):
            await ctx.wait_for_signal("due")
        if is_approved:
            await ctx.effect("pay", paid.append, price or 10)

    site.serve(quote, pay)
    payer = site.task(pay, name="pay", dependencies=["quote"], on_dependency_failure="run")
    site.client.submit(Dag([site.task(quote, 0, name="quote"), payer]))
    quote_id, pay_id = (site.client.list(task_type=site.prefix + name).items[0]["id"] for name in ("quote", "pay"))
    first = next_question(site, pay_id)
    answer(site, pay_id, first)
    until(lambda: site.client.get(pay_id).raw.get("waits_for", {}).get("signal"), "the task waits for its date")
    site.client.retry(quote_id, data=9000)
    question = next_question(site, pay_id, first)
    assert "inputs have changed" in question["change"]
    answer(site, pay_id, question, False)
    assert site.finish(pay_id).succeeded and not paid
