"""Timers, answers, signals, effects and keys of tasks that wait, on real nodes."""

import asyncio
import contextvars
import threading
import time
import uuid
from contextlib import aclosing, asynccontextmanager

import pytest

from taskquorum import Agent, AsyncClient, ConflictError, Task
from taskquorum.agent.isolation import parent
from taskquorum.agent.replay import effect_threads
from taskquorum.agent.runner import executor
from tests.support.fleet import fleet_of, sibling
from tests.support.isolated_programs import overrun, pay_late

pytestmark = pytest.mark.cluster


def strict(cluster, *functions, **options):
    return fleet_of(cluster, *functions, strict_replay=True, **options)


def outcome(task):
    return task.error or task.result, [one["code"] for one in task.warnings]


async def started(fleet, data=None):
    return await fleet.reaches((await fleet.client.submit(fleet.task("job", data))).id, "input_required")


async def busy(ctx, seconds):
    await asyncio.sleep(seconds)


@pytest.mark.parametrize(("pause_s", "expected"), [(0, (True, [])), (3.1, ("expired", ["answer_too_late"]))])
@pytest.mark.slow
async def test_an_answer_and_a_timer_keep_their_order_without_a_free_agent(shared, pause_s, expected):
    free = asyncio.Event()

    async def hold(ctx, data):
        await free.wait()

    async def job(ctx, data):
        try:
            async with ctx.timeout(3):
                return await ctx.ask("Accept?")
        except TimeoutError:
            await ctx.sleep(1.1)
            return "expired"

    async with strict(shared, job, hold, slots=1) as fleet:
        task = await started(fleet)
        await fleet.client.submit(fleet.task("hold"))
        await asyncio.sleep(pause_s)
        await fleet.client.give_input(task.id, True)
        await asyncio.sleep(3.1 - pause_s)
        free.set()
        assert outcome(await fleet.client.wait(task.id, timeout_s=30)) == expected


async def test_a_child_that_holds_the_only_slot_times_out(shared):
    async def job(ctx, data):
        with pytest.raises(TimeoutError):
            async with ctx.timeout(1.5):
                await ctx.call(sibling(ctx, "busy", 2))

    async with strict(shared, job, busy, slots=1) as fleet:
        assert outcome(await fleet.run("job")) == (None, [])


async def test_an_answer_without_an_id_never_becomes_a_signal(shared):
    async def job(ctx, data):
        stop, seen = asyncio.create_task(ctx.wait_for_signal("stop")), []
        await ctx.now()
        for prompt in ("Amount?", "Account?"):
            await ctx.ask(prompt, schema={})
            seen.append(ctx.input)
        return [*seen, await stop]

    async with strict(shared, job) as fleet:
        task = await started(fleet)
        assert task["waits_for"]["prompt"] == "Amount?"
        for answer in (5, 9000):
            await fleet.client.give_input(task.id, answer, question=task["waits_for"]["id"])
            task = await fleet.reaches(task.id, "input_required")
        with pytest.raises(ConflictError):
            await fleet.client.give_input(task.id, "again")
        await fleet.client.signal("stop", "now", task_id=task.id)
        assert outcome(await fleet.client.wait(task.id, timeout_s=30)) == ([5, 9000, "now"], [])


async def test_no_signal_vanishes(shared):
    async def job(ctx, data):
        await ctx.now()
        got = [await ctx.wait_for_signal("start")]
        while not await ctx.close_signal("message"):
            got.append(await ctx.wait_for_signal("message"))
        return [*got, await ctx.wait_for_signal("end")]

    async with strict(shared, job) as fleet:
        client, task = fleet.client, (await started(fleet)).id
        for value, name in enumerate(["message", "message", "other", "start"]):
            await client.signal(name, value, task_id=task)
        await fleet.reaches(task, "input_required")
        with pytest.raises(ConflictError, match="no longer accepts"):
            await client.signal("message", task_id=task)
        await client.signal("end", 4, task_id=task)
        assert outcome(await client.wait(task, timeout_s=30)) == ([3, 0, 1, 4], ["signals_unread"])
        await client.retry(task, from_step=1)
        assert (await client.wait(task, timeout_s=30)).result == [3, 0, 1, 4]


@pytest.mark.parametrize(("is_broadcast", "status"), [(True, "completed"), (False, "input_required")])
async def test_a_retry_from_a_step_gets_a_signal_again_but_not_an_answer(shared, is_broadcast, status):
    name = uuid.uuid4().hex

    async def job(ctx, data):
        await ctx.now()
        return await ctx.wait_for_signal(name)

    async with strict(shared, job) as fleet:
        client, task = fleet.client, await started(fleet)
        await (client.signal(name, 1) if is_broadcast else client.give_input(task.id, 1, question=task.questions[0]["id"]))
        assert (await client.wait(task.id, timeout_s=30)).result == 1
        await client.retry(task.id, from_step=1)
        assert (await client.wait(task.id, until="input_required", timeout_s=30)).status == status


async def test_follow_starts_now_and_shows_the_questions_of_descendants(shared):
    async def job(ctx, depth):
        ctx.emit("old")
        return await (ctx.call(sibling(ctx, "job", depth - 1)) if depth else ctx.ask("Refund?", schema={}))

    async with strict(shared, job) as fleet, asyncio.timeout(30):
        task, seen = await fleet.reaches((await fleet.client.submit(fleet.task("job", 2))).id, "waiting"), []
        async with aclosing(fleet.client.follow(task.id, after="now", descendants=True)) as events:
            async for event in events:
                seen += [event] * (event.type not in ("waiting", "running"))
                if event.type == "question":
                    await fleet.client.give_input(event["task_id"], 7, question=event["question"])
        assert [one.type for one in seen] == ["question", "answered", "end"]
        assert seen[0]["key"] == seen[1]["key"] and seen[2]["result"] == 7


@pytest.mark.parametrize("forgets", [False, True])
async def test_a_large_checkpoint_survives_a_wait(shared, forgets):
    async def job(ctx, data):
        if ctx.checkpoint is None:
            await ctx.save_checkpoint("x" * 3_000_000, forget_steps=forgets)
        await ctx.sleep(1.2)
        return len(ctx.checkpoint)

    async with strict(shared, job) as fleet:
        assert outcome(await fleet.run("job")) == (3_000_000, [])


@pytest.mark.parametrize(("has_rival", "expected"), [(False, [0, 1]), (True, [0, 10])])
async def test_a_change_after_the_tasks_own_update_is_no_conflict(shared, has_rival, expected):
    key = uuid.uuid4().hex
    paid = []

    async def save(value):
        paid.append(value)
        async with AsyncClient(shared.servers) as client:
            await client.kv_put(key, value)

    async def job(ctx, data):
        count = await ctx.read(key) or 0
        await ctx.step("save", save, count + 1)
        await ctx.ask("Done?", match="done")
        return [count, await ctx.read(key)]

    async with strict(shared, job) as fleet:
        task = await started(fleet)
        if has_rival:
            await fleet.client.kv_put(key, 10)
        await fleet.client.give_input(task.id, True)
        assert (outcome(await fleet.client.wait(task.id, timeout_s=30)), paid) == ((expected, []), [1])


@pytest.mark.parametrize("retry", [3, None])
@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("wrapper", [(), (asyncio.to_thread,)])
@pytest.mark.slow_cases
async def test_an_effect_never_runs_beside_its_earlier_call(shared, monkeypatch, retry, hangs, wrapper):
    calls, payments, may_pay = [], [], threading.Event()
    monkeypatch.setattr(effect_threads, "WAIT_S", 0.2 if hangs else 30)

    def pay():
        calls.append(1)
        payments.append(may_pay.wait(30) if hangs else time.sleep(1))

    async def job(ctx, data):
        return await ctx.effect("pay", *wrapper, pay, verify=lambda *_: bool(payments), timeout=0.3, retry=retry)

    async with strict(shared, job) as fleet:
        task = await (started(fleet) if hangs else fleet.run("job"))
        may_pay.set()
        assert len(calls) == 1 and (hangs or task.result is True)


@pytest.mark.parametrize("kind", ["careful", "hasty", "inline"])
async def test_a_question_in_an_effect_repeats_nothing(shared, kind):
    sent, asked, acts_first = [], 0, kind != "careful"

    async def job(ctx, data):
        async def careful():
            if await ctx.ask("Send?"):
                sent.append(1)

        async def hasty():
            sent.append(1)
            await ctx.ask("Was it right?")

        async def inline():
            await ctx.ask(f"Was {sent.append(1)} right?")

        await ctx.effect("send", {"careful": careful, "hasty": hasty, "inline": inline}[kind])

    async with fleet_of(shared, job, strict_replay=not acts_first) as fleet:
        task = await started(fleet)
        while not task.ended and (asked := asked + 1) < 4:
            await fleet.client.give_input(task.id, True, question=task.questions[0]["id"])
            task = await fleet.client.wait(task.id, until="input_required", timeout_s=30)
        assert (task.succeeded, sent, asked) == (True, [1], 1 + acts_first)


async def test_a_retry_that_captures_its_counter_is_verified(shared):
    paid = []

    def payment(attempt):
        def pay():
            paid.append(attempt)
            raise RuntimeError("502")

        return pay

    async def job(ctx, data):
        with pytest.raises(RuntimeError):
            await ctx.effect("pay", payment(0), verify=lambda: bool(paid))
        return await ctx.effect("pay", payment(1), verify=lambda: bool(paid))

    async with fleet_of(shared, job) as fleet:
        assert ((await fleet.run("job")).result, paid) == (True, [0])


async def test_one_failure_does_not_spoil_other_calls(shared):
    fetched = []

    async def fetch(page):
        fetched.append(page)
        if len(fetched) == 1:
            raise ConnectionError

    async def job(ctx, data):
        with pytest.raises(ValueError):
            await ctx.effect("send", int, "bounces")
        await ctx.effect("send", int, "1")
        limit = asyncio.Semaphore(1)

        async def one(page):
            async with limit:
                await ctx.step("fetch", fetch, page)

        for error in filter(None, await asyncio.gather(*map(one, "abc"), return_exceptions=True)):
            raise error

    async with strict(shared, job) as fleet:
        assert (await fleet.run("job")).succeeded and fetched == list("abca")


async def test_tasks_that_share_a_semaphore_finish_and_replay(shared):
    limit, calls = asyncio.Semaphore(2), []

    async def model(name):
        calls.append(name)
        await asyncio.sleep(0.1)

    async def job(ctx, data):
        async def one(n):
            async with limit:
                await ctx.step("model", model, f"{data} {n}")

        stop = asyncio.create_task(ctx.wait_for_signal("stop"))
        await asyncio.gather(*map(one, range(3)))
        await ctx.sleep(1.1)
        await asyncio.gather(*map(one, range(3, 6)))
        stop.cancel()

    async with strict(shared, job, slots=10) as fleet:
        tasks = await asyncio.gather(*(fleet.run("job", n) for n in range(10)))
        assert [task.error for task in tasks] == [None] * 10 and len(calls) == len(set(calls)) == 60


@pytest.mark.parametrize("way", ["block", "acquire"])
async def test_a_task_suspends_while_it_holds_its_own_wrapped_semaphore(shared, way):
    class Limit:
        def __init__(self):
            self.semaphore = asyncio.Semaphore(1)

        @asynccontextmanager
        async def slot(self):
            async with self.semaphore:
                yield

    async def job(ctx, data):
        limit = Limit()

        async def block(name):
            async with limit.slot():
                return await ctx.ask(name, schema={})

        async def acquire(name):
            await limit.semaphore.acquire()
            answer = await ctx.ask(name, schema={})
            limit.semaphore.release()
            return answer

        return await asyncio.gather(*map(block if way == "block" else acquire, "ab"))

    async with strict(shared, job) as fleet:
        task = await started(fleet)
        for answer in (1, 2):
            await fleet.client.give_input(task.id, answer, question=task.questions[0]["id"])
            task = await fleet.client.wait(task.id, until="input_required", timeout_s=30)
        assert outcome(task) == ([1, 2], [])


@pytest.mark.parametrize(("rivals", "expected"), [([None], 1), ([10], 10), ([10, None], 10), ([10, 20], 20)])
@pytest.mark.slow_cases
async def test_a_write_that_runs_again_counts_once_and_keeps_the_writes_of_others(shared, rivals, expected):
    key, left = f'"{uuid.uuid4().hex}', list(rivals)

    async def save(value):
        await fleet.client.kv_put(key, value)
        if left:
            if (rival := left.pop(0)) is not None:
                await asyncio.create_task(fleet.client.kv_put(key, rival), context=contextvars.Context())
            raise ConnectionError

    async def job(ctx, data):
        await ctx.step("save", save, (await ctx.read(key) or 0) + 1)
        await ctx.sleep(1.1)
        return await ctx.read(key)

    async with strict(shared, job) as fleet:
        assert outcome(await fleet.run("job")) == (expected, [])


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (["a", "a"], ("input_required", [0], [])),
        (["a", "b"], ("completed", [0, 1], [])),
        ([None, None], ("input_required", [0], [])),
    ],
)
async def test_an_effect_with_other_inputs_is_a_retry_if_it_has_the_same_key(shared, keys, expected):
    paid = []

    def pay(attempt):
        paid.append(attempt)
        raise RuntimeError("502")

    async def job(ctx, data):
        for attempt, key in enumerate(keys):
            with pytest.raises(RuntimeError):
                await ctx.effect("pay", pay, attempt, key=key)

    async with strict(shared, job) as fleet:
        task = await fleet.client.wait((await fleet.client.submit(fleet.task("job"))).id, until="input_required", timeout_s=30)
        assert (task.status, paid, outcome(task)[1]) == expected


@pytest.mark.parametrize(("was_done", "calls"), [(True, 1), (False, 2)])
async def test_an_effect_that_is_interrupted_after_its_question_is_in_doubt(shared, was_done, calls):
    sent = []

    async def job(ctx, data):
        async def send():
            sent.append(await ctx.ask("Send?", schema={}))
            if len(sent) == 1:
                raise ConnectionError

        await ctx.effect("send", send)

    async with strict(shared, job) as fleet:
        task = await started(fleet)
        for answer in ("yes", was_done):
            await fleet.client.give_input(task.id, answer, question=task.questions[0]["id"])
            task = await fleet.client.wait(task.id, until="input_required", timeout_s=30)
        assert (task.succeeded, outcome(task), sent) == (True, (None, []), ["yes"] * calls)


@pytest.mark.parametrize("max_tasks", [1, None], ids=["retires", "is stopped"])
@pytest.mark.parametrize("grace_s", [60, 0])
async def test_a_leaving_agent_waits_for_an_effect_that_has_timed_out(shared, max_tasks, grace_s, caplog):
    release, stop, kind = threading.Event(), asyncio.Event(), uuid.uuid4().hex

    async def job(ctx, data):
        with pytest.raises(TimeoutError):
            await ctx.effect("pay", lambda: release.wait(60), timeout=0.5)

    agent = Agent(shared.servers, max_tasks=max_tasks, drain_grace_s=grace_s)
    agent.add(kind, job)
    serving = asyncio.create_task(agent.serve(stop))
    async with AsyncClient(shared.servers) as client:
        assert (await client.submit(Task(kind), wait=True, timeout_s=60)).status == "completed"
    if max_tasks is None:
        stop.set()
    _, waiting = await asyncio.wait({serving}, timeout=0.5 if grace_s else 30)
    release.set()
    await serving
    assert (bool(waiting), "still running: 'pay'" in caplog.text) == (grace_s > 0, grace_s == 0)


@pytest.mark.parametrize("max_tasks", [1, None], ids=["retires", "is stopped"])
@pytest.mark.parametrize(("grace_s", "is_cut_off"), [(60, False), (0.2, True)])
@pytest.mark.slow_cases
async def test_a_leaving_agent_waits_for_an_isolated_effect(shared, max_tasks, grace_s, is_cut_off, tmp_path, caplog):
    stop, kind = asyncio.Event(), uuid.uuid4().hex
    agent = Agent(shared.servers, max_tasks=max_tasks, drain_grace_s=grace_s)
    agent.add(kind, pay_late, isolation="process")
    serving = asyncio.create_task(agent.serve(stop))
    async with AsyncClient(shared.servers) as client:
        assert (await client.submit(Task(kind, str(tmp_path)), wait=True, timeout_s=60)).status == "completed"
    if max_tasks is None:
        stop.set()
    await asyncio.wait({serving}, timeout=30 if is_cut_off else 0.5)
    (tmp_path / "release").touch()
    await asyncio.wait_for(serving, 30)
    assert ((tmp_path / "paid").exists(), caplog.text.count("still running: 'pay'")) == (not is_cut_off, is_cut_off)


@pytest.mark.parametrize(("grace_s", "is_stuck", "is_cut_off"), [(60, False, False), (0.2, False, True), (60, True, True)])
@pytest.mark.slow_cases
async def test_an_isolated_effect_outlasts_the_timeout_of_the_next_task(
    shared, grace_s, is_stuck, is_cut_off, tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(parent, "KILL_AFTER_S", 1)
    monkeypatch.setattr(executor, "CLEANUP_S", 0.1)
    agent, kind = Agent(shared.servers, max_tasks=2, isolation="process", drain_grace_s=grace_s), uuid.uuid4().hex
    agent.add(kind, pay_late)
    agent.add(f"{kind}-next", overrun)
    serving = asyncio.create_task(agent.serve())
    async with AsyncClient(shared.servers) as client:
        assert (await client.submit(Task(kind, str(tmp_path)), wait=True, timeout_s=60)).succeeded
        task = await client.submit(Task(f"{kind}-next", is_stuck, run_ms=200, retry={"max_attempts": 1}))
        await asyncio.wait({serving}, timeout=30 if is_cut_off else 2)
        (tmp_path / "release").touch()
        await asyncio.wait_for(serving, 30)
        assert (await client.wait(task.id, timeout_s=30)).error["code"] == "timeout"
    assert ((tmp_path / "paid").exists(), caplog.text.count("still running: 'pay'")) == (not is_cut_off, is_cut_off)
