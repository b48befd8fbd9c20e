"""An attempt that an agent drops and receives again has the same epoch, and must still record its steps."""

import asyncio
import threading

import pytest

from taskquorum import Agent, Client, Task
from taskquorum.agent.dispatcher import Dispatcher
from taskquorum.agent.exceptions import LeaseSuspended
from taskquorum.agent.steps import journal
from taskquorum.common.lease import Lease
from tests.support.http_proxy import Fault, HttpProxy
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster


@pytest.fixture
def run(shared, serving, request):
    def run(function, servers=shared.servers):
        agent, kind = Agent(servers, strict_replay=True), request.node.name[-40:]
        agent.add(kind, function)
        with serving(agent), Client(shared.servers) as client:
            return client.wait(client.submit(Task(kind, retry={"max_attempts": 1})).id, timeout_s=TIMEOUT_S)

    return run


def send_as_earlier_run(cluster, ctx, sequence):
    node = cluster.leader()
    agent_id = node.call("GET", f"/tasks/distributed/{ctx.task_id}").body["assigned_agent_id"]
    body = {"agent_id": agent_id, "epoch": ctx.fence, "sequence": sequence, "steps": []}
    assert node.call("POST", f"/tasks/{ctx.task_id}/steps", body).status == 200
    assert node.call("GET", f"/tasks/{ctx.task_id}/steps").body["last_sequence"] == sequence


@pytest.mark.parametrize("kind", ["step", "effect", "sleep", "warning"])
def test_the_second_run_writes_to_the_journal(kind, run):
    epochs, paid = [], []

    def job(ctx, data):
        epochs.append(ctx.fence)
        for name in "abc":
            ctx.step(name, lambda name: paid.append(name), name, match=name)
        if len(epochs) == 1:
            raise LeaseSuspended("the test simulates an outage that ctx.check() has noticed")
        if kind == "warning":
            return float("nan")
        return ctx.sleep(0.01) if kind == "sleep" else getattr(ctx, kind)("last", int)

    task = run(job)
    assert (task.error, paid, epochs) == (None, list("abc"), [epochs[0]] * 2)
    assert (task["steps"]["count"], len(task.warnings)) == ((3, 1) if kind == "warning" else (4, 0))


def test_a_result_that_was_unsent_when_the_lease_was_suspended_is_not_paid_again(run, shared):
    paid, proxy = [], HttpProxy(shared.servers)
    proxy.fault = lambda path, body: Fault(502) if body and path.endswith("/steps") and len(proxy.failures) < 6 else None

    async def job(ctx, data):
        is_first = not paid
        step = asyncio.ensure_future(ctx.step("pay", lambda: paid.append(1), match=None))
        if is_first:
            await asyncio.to_thread(until, lambda: proxy.failures, "the record is rejected")
            raise LeaseSuspended("the test simulates an outage that ctx.check() has noticed")
        await step

    with proxy.serving():
        assert (run(job, proxy.url).error, paid) == (None, [1])


def test_an_attempt_that_returns_while_its_first_run_is_still_stopping_runs_afterwards(run, monkeypatch):
    epochs, is_refused = [], threading.Event()
    renewed, on_assignment = Lease.renewed, Dispatcher.on_assignment

    def from_a_lagging_node(lease, sent_at, lease_ms, sent, listed, now):
        return renewed(lease, sent_at, lease_ms, sent, [] if epochs and not is_refused.is_set() else listed, now)

    monkeypatch.setattr(Lease, "renewed", from_a_lagging_node)
    monkeypatch.setattr(Dispatcher, "on_assignment", lambda *arguments: on_assignment(*arguments) or is_refused.set())

    def job(ctx, data):
        ctx.step("first", int)
        epochs.append(ctx.fence)
        assert is_refused.wait(TIMEOUT_S)
        return ctx.step("count", len, "four")

    assert (run(job).result, epochs) == (4, [epochs[0]] * 2)


def test_a_record_is_sent_again_if_a_late_request_has_used_its_number(run, shared):
    def job(ctx, data):
        send_as_earlier_run(shared, ctx, 1)
        return ctx.step("count", len, "four")

    assert run(job).result == 4


def test_the_attempt_fails_if_its_record_stays_missing(run, shared, monkeypatch):
    monkeypatch.setattr(journal.Journal, "_overtake_earlier_run", lambda self: None)

    def job(ctx, data):
        send_as_earlier_run(shared, ctx, 100)
        try:
            return ctx.step("count", len, "four")
        except Exception:  # noqa: BLE001 — the function must not be able to hide the fault.
            return "hidden"

    error = run(job).error
    assert error["code"] == "step_not_recorded" and "'count'" in error["message"]
