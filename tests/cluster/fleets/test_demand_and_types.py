"""Tests demand, pool reports and published task types on three real nodes with access control. Each test has its own tenant."""

import asyncio
import json
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from taskquorum import Agent, Client, Context
from taskquorum.errors import ConflictError, ForbiddenError, NotFoundError, ProblemError
from taskquorum_server.features.task_types.catalog import PUBLISHED_MAX
from tests.support.by_hand import HandAgent, bearer
from tests.support.cluster import QUICK_ELECTIONS, Answer, Cluster
from tests.support.waiting import until

ADMIN = "0123456789abcdef" * 4
SCHEMA = {"type": "object", "properties": {"text": {"type": "string"}, "words": {"type": "integer"}}, "required": ["text"]}


@pytest.fixture(scope="module")
def guarded() -> Iterator[Cluster]:
    cluster = Cluster(3, timers=QUICK_ELECTIONS)
    for node in cluster.nodes.values():
        node.environment, node.token = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}, ADMIN
    with cluster:
        yield cluster


def unique(prefix: str) -> str:
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


class Tenant:
    """A new tenant whose requests go to a follower. `owner` may do anything in it, and `pool` has only the scope `work`."""

    def __init__(self, cluster: Cluster, closing: ExitStack) -> None:
        self.name, self.node, self._closing = unique("tenant"), cluster.follower(), closing
        self.admin = closing.enter_context(Client(self.node.url, token=ADMIN))
        self.owner_token, self.pool_token = self.token("submit", "read", "operate"), self.token("work")
        self.owner, self.pool = self.client(self.owner_token), self.client(self.pool_token)

    def token(self, *scopes: str, **limits: Any) -> str:
        return self.admin.create_token(scopes, tenant=self.name, **limits)["token"]

    def client(self, token: str) -> Client:
        return self._closing.enter_context(Client(self.node.url, token=token))

    def call(self, method: str, path: str, body: object = None) -> Answer:
        return self.node.call(method, path, body, timeout_s=60, **bearer(self.owner_token))

    def submit(self, task_type: str = "t", count: int = 1, **fields: Any) -> str:
        """Submits tasks, and returns the id of the first."""
        answers = [self.call("POST", "/tasks/distributed", {"task_type": task_type, **fields}) for _ in range(count)]
        assert {answer.status for answer in answers} == {202}, answers[0].raw
        return answers[0].body["id"]

    def agent(self, task_types: list[str], slots: int = 1, name: str = "", **declared: Any) -> HandAgent:
        return HandAgent(self.node, name or unique("agent"), task_types, slots, self.pool_token, **declared)

    def command(self, token: str, *arguments: str) -> str:
        environment = os.environ | {"TASKQUORUM_SERVER": self.node.url, "TASKQUORUM_TOKEN": token}
        command = [sys.executable, "-m", "taskquorum", *arguments]
        return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True, timeout=120).stdout


@pytest.fixture
def red(guarded: Cluster) -> Iterator[Tenant]:
    with ExitStack() as closing:
        yield Tenant(guarded, closing)


@pytest.fixture
def blue(guarded: Cluster) -> Iterator[Tenant]:
    with ExitStack() as closing:
        yield Tenant(guarded, closing)


# ---- demand ----


def test_every_node_counts_the_tasks_that_fit_a_description_although_no_agent_exists(guarded: Cluster, red: Tenant) -> None:
    red.submit("plain", 3)
    red.submit("train", 2, requirements={"resources": {"gpu": 1}, "labels": {"zone": "eu|us"}, "capabilities": {"nlp": 0.5}})
    red.submit("a,b=c")
    for node in guarded.nodes.values():
        path = "/demand?task_types=train,plain&resources=slots=4,gpu=1&labels=zone=us&capabilities=nlp=0.5"
        assert node.call("GET", path, **bearer(red.pool_token)).body == {
            "ready": 5, "running": 0, "total": 5, "agents": 3, "predicted_ms": 5000, "task_types": {"plain": 3, "train": 2},
        }  # fmt: skip
    fitting = {"resources": {"gpu": 1}, "labels": {"zone": "eu"}, "capabilities": {"nlp": 1}}
    assert red.pool.demand("train", **fitting)["ready"] == 2
    for lack in ({"resources": {}}, {"labels": {"zone": "asia"}}, {"capabilities": {"nlp": 0.49}}):
        assert red.pool.demand("train", **fitting | lack)["ready"] == 0
    assert red.pool.demand()["task_types"] == {"plain": 3, "a,b=c": 1}
    assert red.pool.demand(["a,b=c"])["ready"] == 1


def test_tasks_that_are_held_back_do_not_count(red: Tenant) -> None:
    red.owner.put_budget("small", {"tokens": 250})
    red.owner.put_quota("two", concurrency=2)
    paused = unique("paused")
    red.admin.put_document("pauses", paused, {"task_type": paused})
    red.submit("budget", 5, budget="small", cost_estimate={"tokens": 100})
    red.submit("quota", 5, quotas=["two"])
    red.submit("conflict", 5, writes=["/same/file"])
    red.submit("key", 5, concurrency={"key": "k", "max": 3})
    red.submit("rate", 5, rate_limit={"key": "r", "per_minute": 60})
    red.submit("gang", 2, gang={"id": "g", "size": 3})
    red.submit(paused, 5)
    first = red.submit("later", not_before="2999-01-01T00:00:00Z")
    red.submit("blocked", dependencies=[first])
    assert red.pool.demand()["task_types"] == {"budget": 2, "quota": 2, "conflict": 1, "key": 3, "rate": 1}
    red.submit("gang", gang={"id": "g", "size": 3})
    red.admin.delete_document("pauses", paused)
    assert red.pool.demand(["gang", paused])["task_types"] == {"gang": 3, paused: 5}


def test_running_tasks_are_counted_apart_and_use_up_their_concurrency_limit(red: Tenant) -> None:
    red.submit(count=9, concurrency={"key": "k", "max": 5})
    member = red.agent(["t"], labels={"taskquorum.pool": "gpu"})
    member.report(member.take()[0], "start")
    stranger = red.agent(["t"])
    stranger.report(stranger.take()[0], "start")
    idle = red.agent(["other"], labels={"taskquorum.pool": "gpu"})
    assert [red.pool.demand()[name] for name in ("ready", "running", "total", "agents")] == [3, 2, 5, 5]
    own = red.pool.demand(pool="gpu", resources={"slots": 2})
    assert [own[name] for name in ("ready", "running", "agents", "pool_agents")] == [3, 1, 2, {member.name: 1, idle.name: 0}]


def test_a_task_that_must_run_alone_after_losing_its_agent_still_counts(red: Tenant, blue: Tenant) -> None:
    task_id, agent = red.submit(retry={"max_attempts": 2}), red.agent(["t"])
    agent.report(agent.take()[0], "start")
    red.agent(["other"], name=agent.name)  # The new registration loses the attempt, and cannot take the task.
    until(lambda: "isolation" in [one["constraint"] for one in red.owner.explain(task_id)["held_back"]], "it must run alone")
    assert red.pool.demand(["t"], wait_s=60)["task_types"] == {"t": 1}
    assert (red.pool.demand(["other"])["ready"], blue.pool.demand()["ready"]) == (0, 0)
    successor = red.agent(["t"])
    successor.report(successor.take()[0], "start")
    until(lambda: [red.pool.demand()[name] for name in ("ready", "running")] == [0, 1], "the task counts as running")


def test_a_task_that_resumes_from_its_steps_counts(red: Tenant) -> None:
    agent = Agent(red.node.url, token=red.pool_token, max_tasks=1)

    @agent.task("t")
    async def wait_for_a_person(ctx: Context, data: Any) -> Any:
        await ctx.step("first", lambda: 1)
        return await ctx.ask("Continue?")

    task_id = red.submit()
    asyncio.run(asyncio.wait_for(agent.serve(asyncio.Event()), 120))
    assert red.pool.demand(["t"])["ready"] == 0
    assert red.call("POST", f"/tasks/{task_id}/input", True).status == 200
    assert red.pool.demand(["t"], wait_s=60)["ready"] == 1
    assert red.pool.demand(["t"], labels={"taskquorum.steps": "false", "taskquorum.journal": "false"})["ready"] == 0


def test_the_prediction_uses_estimates_and_only_the_tenants_own_history(red: Tenant, blue: Tenant) -> None:
    red.submit("estimated", 2, expected_ms=60_000)
    assert red.pool.demand()["predicted_ms"] == pytest.approx(120_000, rel=0.1)
    agent = red.agent(["t"])
    red.submit()
    assignment = agent.take()[0]
    agent.report(assignment, "start")
    agent.report(assignment, "complete")
    red.agent(["other"], name=agent.name)
    for tenant in (red, blue):
        tenant.submit(count=3)
    red.pool.publish_task_type("t")
    usual_ms = red.call("GET", "/task-types/t").body["p50_ms"]
    assert red.pool.demand(["t"])["predicted_ms"] == pytest.approx(3 * usual_ms, abs=1)
    assert blue.pool.demand(["t"])["predicted_ms"] == 3000


def test_a_token_sees_only_its_own_tenant_and_task_types(red: Tenant, blue: Tenant) -> None:
    both, other = unique("both"), unique("other")
    red.submit(both, 2)
    red.submit(other)
    blue.submit(both, 5)
    assert [client.demand([both])["ready"] for client in (red.pool, blue.pool, red.admin)] == [2, 5, 7]
    assert red.admin.demand([both], tenant=blue.name)["ready"] == 5
    limited = red.client(red.token("work", task_types=[other]))
    assert limited.demand()["task_types"] == {other: 1}
    for refused in (
        lambda: limited.demand([both]),
        lambda: red.pool.demand(tenant=blue.name),
        lambda: red.pool.demand(labels={"taskquorum.tenant": blue.name}),
        red.client(red.token("submit")).demand,
    ):
        with pytest.raises(ForbiddenError):
            refused()


def test_thousands_of_different_requirements_are_all_counted(red: Tenant) -> None:
    name = unique("many")
    for first in (0, 700, 1400):
        tasks = [{"task_type": name, "requirements": {"resources": {"memory": first + size}}} for size in range(1, 701)]
        assert red.call("POST", "/tasks/distributed", tasks).status == 202
    assert red.pool.demand(resources={"memory": 2050})["ready"] == 2050


def test_a_long_poll_ends_when_enough_tasks_are_ready_or_the_time_is_over(red: Tenant) -> None:
    red.submit()
    assert red.call("GET", "/demand?above=1&wait_ms=200").body["ready"] == 1
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(red.call, "GET", "/demand?above=2&wait_ms=55000")
        red.submit(count=2)
        assert waiting.result().body["ready"] == 3


@pytest.mark.parametrize(
    "query",
    [
        "resources=gpu", "resources=gpu=-1", "resources=gpu=1.5", "resources=gpu=1,gpu=2", "resources=%7B", "resources=%5B1%5D",
        "capabilities=nlp=2", "capabilities=nlp=nan", "labels==x", "task_types=" + "x" * 51, "task_types=" + "%5B" * 2000,
    ],
    ids=lambda query: query[:30],
)  # fmt: skip
def test_a_malformed_description_is_refused_with_an_example(guarded: Cluster, query: str) -> None:
    answer = guarded.leader().call("GET", f"/demand?{query}")
    assert (answer.status, answer.body["field"]) == (422, query.partition("=")[0])
    assert "such as" in answer.body["detail"]


def test_the_leader_exports_the_demand_by_task_type(guarded: Cluster, red: Tenant) -> None:
    name = unique('say "hi"')
    red.submit(name, 4, concurrency={"key": "k", "max": 3})
    line = f"taskquorum_demand_tasks{{task_type={json.dumps(name)}}} 3.0\n".encode()
    until(lambda: line in guarded.leader().call("GET", "/metrics").raw, "the metric has the type")
    assert b"taskquorum_demand_tasks{" not in guarded.follower().call("GET", "/metrics").raw


# ---- pool reports ----


def test_explain_shows_the_problem_of_a_pool_that_could_run_the_task(red: Tenant, blue: Tenant) -> None:
    waiting, unfit, foreign = red.submit(), red.submit(requirements={"resources": {"gpu": 1}}), blue.submit()
    red.pool.report_pool_problem("gpu", "the image 'train:7' was not found", ["t"])
    blue.pool.clear_pool_problem("gpu")
    red.client(red.token("work")).clear_pool_problem("gpu")
    explained = red.owner.explain(waiting)
    assert explained["why"].endswith(". The pool 'gpu' cannot start agents: the image 'train:7' was not found")
    assert [(one["pool"], one["message"]) for one in explained["pool_problems"]] == [("gpu", "the image 'train:7' was not found")]
    assert red.owner.explain(unfit)["pool_problems"] == blue.owner.explain(foreign)["pool_problems"] == []
    red.pool.clear_pool_problem("gpu")
    assert red.owner.explain(waiting)["pool_problems"] == []
    with pytest.raises(ForbiddenError):
        red.owner.report_pool_problem("gpu", "broken")


def test_a_long_log_keeps_its_start_and_its_end_in_the_report(red: Tenant) -> None:
    waiting = red.submit()
    red.pool.report_pool_problem("p", "Traceback\0\udc80" + "é" * 50_000 + "\nImportError: torch\n")
    (message,) = (one["message"] for one in red.owner.explain(waiting)["pool_problems"])
    assert len(message) == 2000 and message.startswith("Traceback") and message.endswith("ImportError: torch")


# ---- task types ----


def test_the_list_has_published_types_and_those_of_live_agents(red: Tenant, blue: Tenant) -> None:
    red.pool.publish_task_type("summarize/ü", "Summarizes a text.", input_schema=SCHEMA, output_schema={"type": "string"})
    red.agent(["bare", "summarize/ü"])
    red.agent(["bare"])
    unused = {"p50_ms": None, "p90_ms": None, "capabilities": {}, "mean_cost": {}}
    assert red.owner.task_types() == [
        {
            "name": "bare", "published": False, "description": "", "input_schema": None, "output_schema": None, "agents": 2,
            **unused,
        },
        {
            "name": "summarize/ü", "published": True, "description": "Summarizes a text.", "input_schema": SCHEMA,
            "output_schema": {"type": "string"}, "agents": 1, **unused,
        },
    ]  # fmt: skip
    assert blue.owner.task_types() == []
    assert red.call("GET", "/templates").body["items"] == []
    with pytest.raises(NotFoundError):
        blue.pool.unpublish_task_type("summarize/ü")
    red.owner.unpublish_task_type("summarize/ü")
    assert [item["published"] for item in red.owner.task_types()] == [False, False]
    assert red.call("GET", "/task-types/unknown").status == 404


def test_a_tenants_own_publication_hides_the_one_for_all_tenants(red: Tenant, blue: Tenant) -> None:
    red.admin.publish_task_type("shared", "for all")
    try:
        red.pool.publish_task_type("shared", "own")
        assert [[item["description"] for item in tenant.owner.task_types()] for tenant in (red, blue)] == [["own"], ["for all"]]
        with pytest.raises(NotFoundError):
            blue.owner.unpublish_task_type("shared")
        with pytest.raises(ForbiddenError):
            blue.pool.publish_task_type("shared", tenant="*")
    finally:
        red.admin.unpublish_task_type("shared")


def test_a_token_publishes_only_the_types_that_it_may_work_on(red: Tenant) -> None:
    limited = red.client(red.token("work", task_types=["own"]))
    limited.publish_task_type("own")
    red.pool.publish_task_type("other")
    for refused in (
        lambda: limited.publish_task_type("other"),
        lambda: limited.unpublish_task_type("other"),
        lambda: red.client(red.token("submit", "read")).publish_task_type("own"),
    ):
        with pytest.raises(ForbiddenError):
            refused()


def test_publications_are_limited_in_size_and_number(red: Tenant, blue: Tenant) -> None:
    with pytest.raises(ProblemError, match="the limit is 32768 bytes"):
        red.pool.publish_task_type("large", input_schema={"enum": ["x" * 40_000]})
    deep = red.call("PUT", "/task-types/deep", {"input_schema": json.loads('{"items":' * 100 + "{}" + "}" * 100)})
    assert deep.status in (400, 422) and "levels" in deep.body["detail"]
    with ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda number: red.call("PUT", f"/task-types/t{number}", {}), range(PUBLISHED_MAX + 30)))
    assert len(red.owner.task_types()) <= PUBLISHED_MAX
    with pytest.raises(ConflictError, match="at most 256"):
        for number in range(PUBLISHED_MAX):
            red.pool.publish_task_type(f"u{number}")
    assert len(red.owner.task_types()) == PUBLISHED_MAX
    red.pool.publish_task_type(red.owner.task_types()[0]["name"], "An existing type can still be changed.")
    blue.pool.publish_task_type("t0")


def test_the_commands(red: Tenant, tmp_path: Path) -> None:
    waiting, schema = red.submit(count=3), tmp_path / "input.json"
    assert "ready\t3\nrunning\t0\ntotal\t3\nagents\t2\n" in red.command(
        red.pool_token, "demand", "--task-type", "t", "--slots", "2"
    )
    red.command(red.pool_token, "pool", "report", "gpu", "no GPU is free")
    assert "The pool 'gpu' cannot start agents: no GPU is free" in red.command(red.owner_token, "explain", waiting)
    schema.write_text(json.dumps(SCHEMA), encoding="utf-16")
    red.command(red.pool_token, "types", "publish", "t", "--description", "Counts.", "--input-schema", str(schema))
    assert json.loads(red.command(red.owner_token, "types", "list", "--json"))["items"][0]["input_schema"] == SCHEMA


def test_demand_and_publications_survive_the_loss_of_the_leader(guarded: Cluster, red: Tenant) -> None:
    red.submit(count=5, concurrency={"key": "k", "max": 3})
    red.pool.publish_task_type("t", "Survives.", input_schema=SCHEMA)
    leader = guarded.leader()
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(red.pool.demand, ["late"], wait_s=100)
        leader.kill()
        try:
            assert red.pool.demand()["ready"] == 3
            assert [(item["description"], item["agents"]) for item in red.owner.task_types()] == [("Survives.", 0)]
        finally:
            guarded.restart(leader)
            red.submit("late")
        assert waiting.result()["ready"] == 1
