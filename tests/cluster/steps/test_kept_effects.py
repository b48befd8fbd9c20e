"""Tests on a real node that an effect which a retry or fork has kept is not repeated without a decision."""

import contextlib
import uuid

import pytest

from taskquorum import Retry, TaskFailed
from tests.support.replaying import HOUR, result_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


class Shop:
    """A model that makes the given tool calls in each run, with new ids, and the tools that it calls."""

    def __init__(self, *plans, key=lambda order: None, verify=None):
        self.plans = list(plans)
        self.key = key
        self.verify = verify
        self.paid = []

    def close(self):
        """Makes the SDK treat this object as a client, whose attributes it does not compare."""

    def plan(self):
        return [(uuid.uuid4().hex, *call) for call in self.plans.pop(0)]

    def pay(self, order, amount):
        self.paid.append((order, amount))

    async def refund(self, ctx, order, amount):
        await ctx.effect("pay", self.pay, order, amount, key=self.key(order), verify=self.verify)

    async def voucher(self, ctx, order, amount):
        await ctx.effect("pay", self.pay, order, amount, key=self.key(order))

    async def work(self, ctx, data):
        for call_id, tool, order, amount in await ctx.step("model", self.plan):
            await ctx.step(tool, getattr(self, tool), ctx, order, amount, key=call_id, match=None)
            await ctx.sleep(HOUR)


def forked(site, task, *answers):
    left = list(answers)
    fork = site.client.fork(task.id, from_step=site.number_of(task.id, "model"))
    finished = site.finish(fork["id"], lambda prompt: left.pop(0))
    result_of(finished)
    assert not left
    return finished


FIRST = ("refund", 42, 30)


@pytest.mark.parametrize(
    ("call", "key", "shared"),
    [
        (("refund", 42, 25), lambda order: None, "same line"),
        (("voucher", 42, 30), lambda order: None, "same inputs"),
        (("voucher", 42, 25), str, "same key"),
        (("refund", 43, 25), str, "same line"),
    ],
)
@pytest.mark.slow_cases
def test_the_same_line_inputs_or_key_needs_a_decision(site, call, key, shared):
    shop = Shop([FIRST], [call], key=key)
    forked(site, site.run(shop.work), True)
    assert shop.paid == [(42, 30)]
    assert shared in site.asked[0] and "The earlier call has completed" in site.asked[0]


def test_a_call_that_shares_only_the_name_runs(site):
    shop = Shop([FIRST], [("voucher", 43, 5)], key=str)
    forked(site, site.run(shop.work))
    assert shop.paid == [(42, 30), (43, 5)]


def test_a_record_counts_until_a_decision_has_identified_its_call(site):
    shop = Shop([FIRST], [("refund", 7, 1), ("refund", 42, 25), ("refund", 8, 1)])
    forked(site, site.run(shop.work), False, True)
    assert shop.paid == [(42, 30), (7, 1), (8, 1)]


def test_a_fork_of_a_fork_asks_again(site):
    shop = Shop([FIRST], [FIRST], [("refund", 42, 25)])
    forked(site, forked(site, site.run(shop.work), True), True)
    assert shop.paid == [(42, 30)]


@pytest.mark.parametrize(("amount", "answers"), [(30, []), (25, [True])])
@pytest.mark.slow_cases
def test_verify_decides_alone_unless_it_may_have_missed_the_earlier_call(site, amount, answers):
    shop = Shop([FIRST], [("refund", 42, amount)], verify=lambda *payment: payment in shop.paid)
    forked(site, site.run(shop.work), *answers)
    assert shop.paid == [(42, 30)]


def test_a_claimed_record_causes_no_question_in_later_attempts(site):
    shop = Shop()
    plans = [[("a", *FIRST)], [("a", *FIRST), ("b", "refund", 43, 5)]]
    shop.plan = iter(plans).__next__
    task = site.run(shop.work)
    site.client.retry(task.id, from_step=site.number_of(task.id, "model"))
    assert site.finish(task.id).succeeded
    assert shop.paid == [(42, 30), (43, 5)]


@pytest.mark.parametrize(
    ("plan", "answers", "paid_anew"),
    [
        ([("refund", 42, 25)], [True], []),
        ([FIRST, ("refund", 8, 1)], [], [(8, 1)]),
        ([("voucher", 8, 1)], [], [(8, 1)]),
    ],
    ids=["missed by verify", "found by verify", "only the same name"],
)
def test_a_kept_effect_counts_after_forget_steps_until_it_is_recovered(site, plan, answers, paid_anew):
    shop = Shop([FIRST], plan, verify=lambda *payment: payment in shop.paid)

    async def work(ctx, data):
        calls = ctx.checkpoint or await ctx.step("model", shop.plan)
        is_fork = not shop.plans
        if is_fork and not ctx.checkpoint:
            await ctx.save_checkpoint(calls, forget_steps=True)
        for call_id, tool, *payment in calls:
            await ctx.step(tool, getattr(shop, tool), ctx, *payment, key=call_id, match=None)

    forked(site, site.run(work), *answers)
    assert shop.paid == [(42, 30), *paid_anew]


def in_rounds(shop, rounds, forgets=False):
    """Returns a loop that saves a checkpoint after each of the model's plans. It fails after the first plan."""

    async def work(ctx, data):
        for number in range(ctx.checkpoint or 0, rounds):
            with ctx.scope(number):
                await shop.work(ctx, data)
            if len(shop.plans) == rounds:
                raise TaskFailed("bad_response", retryable=False)
            await ctx.save_checkpoint(number + 1, forget_steps=forgets)

    return work


@pytest.mark.parametrize("forgets", [False, True])
def test_only_an_identical_call_needs_a_decision_in_a_later_round(site, forgets):
    shop = Shop([FIRST], [], [("refund", 43, 30)], [], [("voucher", 42, 30), ("refund", 44, 30)], key=str)
    forked(site, site.run(in_rounds(shop, 4, forgets)), True)
    assert shop.paid == [(42, 30), (43, 30), (44, 30)]


@pytest.mark.parametrize("forgets", [False, True])
@pytest.mark.slow_cases
def test_a_loop_that_has_claimed_its_kept_effect_repeats_it_without_a_question(site, forgets):
    shop = Shop()
    shop.plans = [[("a", *FIRST)]] * 4
    shop.plan = lambda: shop.plans.pop()
    forked(site, site.run(in_rounds(shop, 3, forgets)))
    assert shop.paid == [(42, 30)] * 3


def test_forget_steps_remembers_by_name_the_kept_effects_that_do_not_fit(site):
    shop = Shop()

    async def work(ctx, data):
        if not ctx.checkpoint and await ctx.step("model", lambda: bool(shop.paid), match=None):
            await ctx.save_checkpoint(1, forget_steps=True)
        for order in range(140):
            await ctx.effect("pay", shop.pay, order, 1, key=order, verify=lambda *payment: payment in shop.paid)

    task = site.run(work)
    site.client.retry(task.id, from_step=site.number_of(task.id, "model"))
    result_of(site.finish(task.id, lambda prompt: True))
    assert shop.paid == [(order, 1) for order in range(140)]


@pytest.mark.parametrize("others", [0, 40], ids=["by digest", "by name"])
def test_a_new_child_needs_a_decision_for_its_parents_kept_effect(site, others):
    shop = Shop(verify=lambda *payment: checked.append(payment) or payment in shop.paid)
    checked = []

    async def refund(ctx, order):
        await shop.refund(ctx, order, 30)

    async def work(ctx, data):
        if await ctx.step("model", lambda: bool(shop.paid)):
            await ctx.call(site.task(refund, 42))
            await ctx.call(site.task(refund, 7))
        else:
            for order in range(42, 43 + others):
                await shop.refund(ctx, order, 30)

    site.serve(work, refund)
    forked(site, site.run(work))
    assert shop.paid[1 + others :] == [(7, 30)]
    assert checked == ([(42, 30), (7, 30)] if others else [(42, 30)])


def test_a_child_of_expand_needs_a_decision_for_its_parents_kept_effect(site):
    shop = Shop(verify=lambda *payment: payment in shop.paid)

    async def refund(ctx, order):
        await shop.refund(ctx, order, 30)

    async def work(ctx, data):
        if await ctx.step("model", lambda: bool(shop.paid)):
            await ctx.expand([site.task(refund, 42), site.task(refund, 7)])
        else:
            await shop.refund(ctx, 42, 30)

    site.serve(work, refund)
    forked(site, site.run(work))
    assert shop.paid == [(42, 30), (7, 30)]


def test_a_child_that_spells_the_arguments_differently_needs_a_decision(site):
    shop = Shop()

    def is_paid(order, amount):
        return (order, amount) in shop.paid

    async def refund(ctx, data):
        await ctx.effect("pay", shop.pay, amount=30, order=7, key=7, verify=is_paid)

    async def work(ctx, data):
        if await ctx.step("model", lambda: bool(shop.paid)):
            await ctx.call(site.task(refund))
        else:
            await ctx.effect("pay", shop.pay, 7, 30, key=7, verify=is_paid)

    site.serve(work, refund)
    forked(site, site.run(work))
    assert shop.paid == [(7, 30)]


@pytest.mark.parametrize("is_from_step", [True, False])
def test_new_data_does_not_silently_repeat_an_earlier_effect(site, is_from_step):
    shop = Shop([FIRST], [FIRST])

    async def work(ctx, data):
        [(call_id, _, *payment)] = await ctx.step("model", lambda _: shop.plan(), data)
        await ctx.step("refund", shop.refund, ctx, *payment, key=call_id, match=None)
        await ctx.step("check", int, data)

    task = site.run(work, "no number", retry={"max_attempts": 1})
    site.client.retry(task.id, data="1", from_step=site.number_of(task.id, "check") if is_from_step else None)
    finished = site.finish(task.id, lambda prompt: True)
    assert (result_of(finished), shop.paid, len(site.asked)) == (None, [(42, 30)], 1)


@pytest.mark.parametrize("how", ["retry", "fork"])
def test_the_effect_of_a_dropped_child_needs_a_decision(site, how):
    shop = Shop([FIRST], [("refund", 42, 25), ("refund", 43, 5)], key=str)

    async def refund(ctx, data):
        await shop.refund(ctx, *data)

    async def work(ctx, data):
        for _, _, order, amount in await ctx.step("model", shop.plan):
            await ctx.call(site.task(refund, [order, amount]))

    site.serve(work, refund)
    task = site.run(work)
    again = getattr(site.client, how)(task.id, from_step=site.number_of(task.id, "model"))
    [asked] = until(
        lambda: [one for one in site.client.inbox()["questions"] if one["task_type"] == site.prefix + "refund"],
        "a person is asked",
    )
    assert "started again" in asked["question"]["prompt"]
    site.client.give_input(asked["task_id"], True, question=asked["question"]["id"])
    assert site.finish(again["id"]).succeeded
    assert shop.paid == [(42, 30), (43, 5)]


def test_a_task_does_not_silently_repeat_the_effect_of_its_dropped_child(site):
    shop = Shop([FIRST], [("voucher", 42, 30)], key=str)

    async def refund(ctx, data):
        await shop.refund(ctx, *data)

    async def work(ctx, data):
        [(_, tool, *payment)] = await ctx.step("model", shop.plan)
        await (ctx.call(site.task(refund, payment)) if tool == "refund" else shop.voucher(ctx, *payment))

    site.serve(work, refund)
    forked(site, site.run(work), True)
    assert shop.paid == [(42, 30)]


def test_the_later_items_of_a_loop_need_no_decision(site):
    sent, checked = [], []

    def find(item):
        checked.append(item)
        return item in sent

    async def send(ctx, item):
        await ctx.effect("send", sent.append, item, verify=find)

    async def work(ctx, data):
        for item in range(await ctx.step("count", lambda: 4 if sent else 2)):
            await ctx.call(site.task(send, item))

    site.serve(work, send)
    task = site.run(work)
    fork = site.client.fork(task.id, from_step=site.number_of(task.id, "count"))
    assert site.finish(fork["id"]).succeeded
    assert (sent, checked) == ([0, 1, 2, 3], [0, 1])


class Overloaded(Exception):
    status_code = 529


@pytest.mark.parametrize("error", [Overloaded, TimeoutError], ids=["free", "charged"])
@pytest.mark.parametrize("retried_by", ["step", "program", "task"])
def test_a_recovered_effect_costs_its_estimate_once(site, error, retried_by):
    def pay():
        raise error

    async def work(ctx, data):
        options = {"estimate": {"tokens": 100}, "verify": lambda: "found"}
        ctx.add_cost(tokens=0)
        if retried_by == "program":
            with contextlib.suppress(error):
                await ctx.effect("pay", pay, **options)
        return await ctx.effect("pay", pay, retry=Retry(backoff_s=0) if retried_by == "step" else None, **options)

    assert site.run(work, **site.budget()).result == "found"
    assert site.tokens_spent() == 100
