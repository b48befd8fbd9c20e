"""Tests searches, groups of failures and bulk actions on a real node, through the API, the SDK and the command line."""

import json
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest
from typer.testing import CliRunner

from taskquorum import Client
from taskquorum.cli.application import app
from taskquorum.errors import ForbiddenError, InvalidError
from tests.support.by_hand import HandAgent, bearer
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

ADMIN = "0123456789abcdef" * 4


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    cluster = Cluster(1)
    [only] = cluster.nodes.values()
    only.environment, only.token = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}, ADMIN
    with cluster:
        yield only


class Tenant:
    """A new tenant with its own token, so that each test finds only its own tasks."""

    def __init__(self, node: Node) -> None:
        self.node, self.name = node, f"t{uuid.uuid4().hex[:12]}"
        self.token = self.new_token("submit", "read")
        self.client = Client(node.url, token=self.token)

    def new_token(self, *scopes: str) -> str:
        with Client(self.node.url, token=ADMIN) as admin:
            return admin.create_token(scopes, tenant=self.name)["token"]

    def post(self, path: str, body: object) -> Any:
        answer = self.node.call("POST", path, body, 60, **bearer(self.token))
        assert answer.status < 300, answer.raw
        return answer.body

    def submit(self, task_type: str = "idle", **fields: Any) -> str:
        return self.post("/tasks/distributed", {"task_type": task_type, **fields})["id"]

    def fail(self, *errors: tuple[str, str], as_graph: bool = False) -> list[str]:
        """Creates one failed task for each error code and message, and returns their ids."""
        tasks = [{"task_type": self.name, "name": f"job-{at}", "task_data": at} for at in range(len(errors))]
        body = self.post("/tasks/distributed", {"tasks": tasks} if as_graph else tasks)
        agent, taken = HandAgent(self.node, uuid.uuid4().hex, [self.name], slots=len(errors)), {}
        while len(taken) < len(errors):
            taken |= {one["task_id"]: one for one in agent.take(len(errors))}
        ids = [item["id"] for item in body["tasks" if as_graph else "items"]]
        for task_id, (code, message) in zip(ids, errors, strict=True):
            agent.report(taken[task_id], "fail", error={"code": code, "message": message, "retryable": False})
        self.node.call("DELETE", f"/agents/{agent.name}")
        return ids

    def ids(self, **filters: Any) -> list[str]:
        return [task.id for task in self.client.search(**filters)]

    def run(self, *arguments: str) -> tuple[int, str, str]:
        done = CliRunner().invoke(app, arguments, env={"TASKQUORUM_SERVER": self.node.url, "TASKQUORUM_TOKEN": self.token})
        failure = "" if isinstance(done.exception, SystemExit | None) else str(done.exception)
        return done.exit_code, done.stdout, done.stderr + failure


@pytest.fixture
def tenant(node: Node) -> Iterator[Tenant]:
    made = Tenant(node)
    with made.client:
        yield made


def test_each_filter_selects_its_tasks(tenant: Tenant) -> None:
    report = tenant.submit("report", name="Übersicht <b>Q3</b> & 100%", labels={"customer": "a=b"})
    graph = tenant.post("/tasks/distributed", {"tasks": [{"name": "page", "task_type": "idle"}]})
    root, child = graph["id"], graph["tasks"][0]["id"]
    [failed] = tenant.fail(("Timeout", "no response"))
    created_at = tenant.client.get(root).raw["created_at"]
    assert tenant.ids(top_level=True) == [failed, root, report]
    assert tenant.ids(has_children=True) == [root]
    for part in (child, child.upper(), child[-8:], child[:-4], child.replace("-", "")):
        assert tenant.ids(id=part) == tenant.ids(text=part) == [child]
    assert tenant.ids(name="üBERSICHT <b>q3</b> & 100%") == tenant.ids(text="REPO") == [report]
    assert tenant.ids(label="customer=a=b") == tenant.ids(created_before=datetime.fromisoformat(created_at)) == [report]
    assert tenant.ids(created_after=created_at) == tenant.ids(error_code="Timeout") == [failed]
    assert tenant.ids(status=["failed", "ready"], top_level=True) == [failed, report]
    assert tenant.ids(name="page", task_type="report") == []


def test_a_page_says_how_far_the_search_got(tenant: Tenant) -> None:
    older, newer = tenant.submit(), tenant.submit(task_data="x" * 1_000)
    page = tenant.node.call("GET", "/tasks/distributed?limit=1&brief=true", **bearer(tenant.token)).body
    [item] = page["items"]
    assert (item["id"], item["created_at"], "task_data" in item) == (newer, page["searched_until"], False)
    last = tenant.client.list(limit=1, cursor=page["next_cursor"])
    assert ([item["id"] for item in last.items], last.next_cursor) == ([older], None)


@pytest.mark.parametrize(
    "query", ["id=abc", "id=nightly", "id=" + "a" * 33, "status=failed,", "created_before=2030-01-01", "cursor=00"]
)
@pytest.mark.parametrize("path", ["/tasks/distributed", "/tasks/failures"])
def test_an_invalid_filter_is_named(node: Node, path: str, query: str) -> None:
    answer = node.call("GET", f"{path}?{query}")
    assert (answer.status, answer.body["field"]) == (422, query.partition("=")[0])


def test_a_group_of_failures_is_retried_after_a_preview(tenant: Tenant) -> None:
    late = [("ValueError", f"order {number} is late") for number in range(3)]
    ids = tenant.fail(*late, ("ValueError", "bad address"), ("ApiError", "HTTP 429"), ("ApiError", "HTTP 500"))
    groups = tenant.client.failures()
    assert [(group["count"], group["error_code"], group["error_message"]) for group in groups] == [
        (3, "ValueError", "order * is late"), (1, "ApiError", "HTTP 429"), (1, "ApiError", "HTTP 500"),
        (1, "ValueError", "bad address"),
    ]  # fmt: skip
    group = {name: groups[0][name] for name in ("error_code", "error_message")}
    preview = tenant.client.retry_many(**group, dry_run=True)
    assert (preview.matched, preview.done, tenant.ids(status="ready")) == (3, 0, [])
    [later] = tenant.fail(late[0])
    result = tenant.client.retry_many(**group, created_before=preview.created_before)
    assert (result.matched, result.done, result.errors) == (3, 3, {})
    assert set(tenant.ids(status="failed")) == {later, *ids[3:]}


def test_failed_tasks_of_one_graph_all_count_as_retried(tenant: Tenant) -> None:
    tenant.fail(*[("Down", "no route")] * 3, as_graph=True)
    until(lambda: tenant.ids(error_code="child_failed"), "the graph has failed")
    matched = len(tenant.ids(error_code="Down", status="failed"))
    result = tenant.client.retry_many(error_code="Down")
    assert (result.matched, result.done, result.errors) == (matched, matched, {})
    assert len(tenant.ids(status="ready")) == 3


def test_cancelling_goes_beyond_one_request(tenant: Tenant) -> None:
    for _ in range(2):
        tenant.post("/tasks/distributed", [{"task_type": "idle"}] * 600)
    spared = tenant.submit("other")
    assert tenant.client.cancel_many(task_type="idle", dry_run=True).matched == 1_200
    result = tenant.client.cancel_many(task_type="idle")
    assert (result.matched, result.done, tenant.ids(status="ready")) == (1_200, 1_200, [spared])


def test_a_graph_and_its_children_are_cancelled_together(tenant: Tenant) -> None:
    tasks = [{"name": "a", "task_type": "idle"}, {"name": "b", "task_type": "idle", "dependencies": ["a"]}]
    tenant.post("/tasks/distributed", {"tasks": tasks})
    result = tenant.client.cancel_many(created_after=datetime(2000, 1, 1, tzinfo=UTC))
    assert (result.matched, result.done, result.errors) == (3, 3, {})
    assert [task.status for task in tenant.client.search()] == ["cancelled"] * 3


def test_a_graph_is_cancelled_even_if_its_children_fill_the_request(tenant: Tenant) -> None:
    # The low id makes sure that the graph is listed after its children.
    graph_id = "00000000" + str(uuid.uuid4())[8:]
    tenant.post("/tasks/distributed", {"id": graph_id, "tasks": [{"name": name, "task_type": "idle"} for name in "ab"]})
    shown = tenant.post("/tasks/bulk", {"action": "cancel", "filter": {"status": ["ready", "waiting"]}, "limit": 2})
    assert (shown["matched"], shown["done"]) == (3, 3)
    assert [task.status for task in tenant.client.search()] == ["cancelled"] * 3


def test_a_bulk_action_needs_a_filter_that_has_a_value(tenant: Tenant) -> None:
    task_id = tenant.submit()
    for filters in ({}, {"top_level": True}, {"label": ""}, {"name": ""}, {"status": []}):
        with pytest.raises(InvalidError):
            tenant.client.cancel_many(**filters)
    for filters in ({"status": "ready", "label": None}, {"status": "ready", "type": "other"}):
        with pytest.raises(TypeError):
            tenant.client.cancel_many(**filters)
    assert tenant.ids(status="ready") == [task_id]


def test_tenants_and_scopes_apply(tenant: Tenant) -> None:
    [task_id] = tenant.fail(("Secret", "private"))
    with Tenant(tenant.node).client as other:
        assert list(other.search(id=task_id)) == list(other.search(id=task_id[-8:])) == other.failures() == []
        assert other.retry_many(error_code="Secret").matched == 0
        other.aio.tenant = tenant.name
        with pytest.raises(ForbiddenError):
            other.failures()
    with Client(tenant.node.url, token=tenant.new_token("read")) as reader, pytest.raises(ForbiddenError):
        reader.retry_many(error_code="Secret")
    token = tenant.new_token("submit")
    with Client(tenant.node.url, token=token) as submitter:
        for reveal in (submitter.failures, lambda: submitter.retry_many(id=task_id[:8], dry_run=True)):
            with pytest.raises(ForbiddenError):
                reveal()
        assert submitter.retry_many(error_code="Secret").done == 1
    tenant.submit()
    body = {"action": "cancel", "filter": {"status": "ready"}, "limit": 1, "dry_run": True}
    shown = tenant.node.call("POST", "/tasks/bulk", body, **bearer(token)).body
    assert (shown["more"], shown["items"], shown["next_cursor"]) == (True, [], None)


def test_the_command_line_searches_previews_and_changes(tenant: Tenant) -> None:
    ids = tenant.fail(("Timeout", "after 5 s"), ("Timeout", "after 9 s"), ("Other", "no"))
    assert tenant.run("list", "--by-error")[1].split("\t")[:3] == ["2", "Timeout", "after * s"]
    listed = json.loads(tenant.run("list", "--error", "Other", "--since", "1d", "--top-level", "--json")[1])
    assert [item["id"] for item in listed["items"]] == [ids[2]]
    assert tenant.run("list", "--until", "1d")[:2] == (0, "")
    assert "--since must be an age" in tenant.run("list", "--since", "lately")[2]
    assert ids[2] in tenant.run("get", ids[2][-8:])[1]

    assert tenant.run("retry", "--error", "Timeout", "--dry-run")[:2] == (0, "matched\t2\n")
    code, _, error = tenant.run("retry", "--error", "Timeout")
    assert code == 1 and "would retry 2 tasks. Add --yes" in error
    for wrong in (["cancel"], ["cancel", ids[0], "--type", "t"], ["cancel", "--type", "t", "--kill"], ["retry", "--top-level"]):
        assert tenant.run(*wrong)[0] == 2
    assert tenant.ids(status="ready") == []
    assert tenant.run("retry", "--error", "Timeout", "--yes")[:2] == (0, "matched\t2\ndone\t2\n")
    assert tenant.run("cancel", "--name", "job-0", "--yes")[0] == 0
    assert [tenant.client.get(task_id).status for task_id in ids] == ["cancelled", "ready", "failed"]
