"""Tests `POST /mcp` of a real node with tokens. `HttpClient` checks every response against the protocol's schemas."""

import json
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import jsonschema
import pytest

from taskquorum import Blob, Client
from taskquorum.errors import InvalidError
from taskquorum_server.features.mcp.arguments import TaskArguments, input_schema
from taskquorum_server.features.mcp.published import listed_schema
from tests.integrations.mcp_support import (
    CURRENT,
    FOLLOWS_TASKS,
    FORMS,
    SCHEMAS,
    TASKS,
    TIMEOUT_S,
    VERSIONS,
    HttpClient,
    check_response,
    running_cluster,
)
from tests.support.cluster import Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
ADMIN = "0123456789abcdef" * 4
BUILT_IN = ["run_task", "submit_task", "submit_graph", "get_task", "list_tasks", "explain_task", "cancel_task", "list_task_types"]
YES_OR_NO = {"task_type": "ask", "data": [{"type": "boolean"}]}


@pytest.fixture(scope="module")
def node(only_loopback: None) -> Iterator[Node]:
    with running_cluster(admin_token=ADMIN) as cluster:
        yield cluster.alive[0]


@pytest.fixture(scope="module")
def admin(node: Node) -> Iterator[Client]:
    with Client(node.url, token=ADMIN) as client:
        yield client


@pytest.fixture
def mcp(node: Node) -> HttpClient:
    return HttpClient(node)


def with_token(node: Node, admin: Client, *scopes: str, tenant: str = "default", **options: Any) -> HttpClient:
    return HttpClient(node, token=admin.create_token(scopes, tenant=tenant)["token"], **options)


def unique() -> str:
    return uuid.uuid4().hex[:12]


def accept(asking: dict[str, Any], **content: Any) -> dict[str, Any]:
    (key,) = asking["inputRequests"]
    return {key: {"action": "accept", "content": content}}


def form_of(asking: dict[str, Any]) -> Any:
    (request,) = asking["inputRequests"].values()
    return request["params"]


# ---- the protocol ----


@pytest.mark.skipif(not SCHEMAS.exists(), reason="the MCP schemas are not beside the checkout")
@pytest.mark.parametrize("version", VERSIONS)
def test_the_schema_check_rejects_a_wrong_response(version: str) -> None:
    with pytest.raises(jsonschema.ValidationError):
        check_response(version, "tools/call", {"jsonrpc": "2.0", "id": 1, "result": {"resultType": "complete", "content": "a"}})


def test_discovery_names_the_versions_and_the_extension(mcp: HttpClient) -> None:
    found = mcp.result("server/discover")
    assert found["supportedVersions"] == VERSIONS and TASKS in found["capabilities"]["extensions"]
    assert mcp.result("tools/list")["cacheScope"] == "private"


@pytest.mark.parametrize(("asked", "chosen"), [("2025-06-18",) * 2, ("2025-11-25",) * 2, ("2024-11-05", "2025-11-25")])
def test_the_legacy_handshake_needs_no_session(node: Node, asked: str, chosen: str) -> None:
    mcp = HttpClient(node, chosen)
    answer = mcp.send("initialize", {"protocolVersion": asked, "capabilities": {}}, {"MCP-Protocol-Version": None})
    assert answer.body["result"]["protocolVersion"] == chosen
    noted = mcp.post({"jsonrpc": "2.0", "method": "notifications/initialized"}, {"MCP-Protocol-Version": chosen})
    assert (noted.status, noted.raw) == (202, b"")
    assert mcp.result("ping") == {}
    unknown = mcp.send("tasks/get", {"taskId": "a"})
    assert (unknown.status, unknown.body["error"]["code"]) == (200, -32601)


@pytest.mark.parametrize(
    ("method", "params", "headers", "status", "code"),
    [
        ("tools/list", {}, {"Mcp-Method": "tools/call"}, 400, -32020),
        ("tools/list", {}, {"Mcp-Method": None}, 400, -32020),
        ("tools/list", {}, {"MCP-Protocol-Version": "2025-11-25"}, 400, -32020),
        ("tools/call", {"name": "list_tasks"}, {"Mcp-Name": "get_task"}, 400, -32020),
        ("tools/call", {"name": "list_tasks"}, {"Mcp-Name": None}, 400, -32020),
        ("tools/call", {"name": "list_tasks"}, {"Mcp-Name": "=?base64?!?="}, 400, -32020),
        ("tools/call", {"name": "größe"}, {"Mcp-Name": "=?base64?Z3LDtsOfZQ==?="}, 400, -32602),
        ("tools/call", {"name": "x" * 5_000}, {}, 400, -32602),
        ("tools/call", {}, {}, 400, -32602),
        ("tools/call", {"name": "list_tasks", "arguments": []}, {}, 400, -32602),
        ("tools/list", {"_meta": {}}, {}, 400, -32602),
        ("tools/list", {"cursor": 5}, {}, 400, -32602),
        ("resources/list", {}, {}, 404, -32601),
        ("initialize", {}, {}, 404, -32601),
        ("tasks/get", {"taskId": "a"}, {}, 400, -32021),
        ("tasks/get", {"taskId": "a"}, {"Mcp-Name": "b"}, 400, -32020),
    ],
)
def test_a_wrong_request_gets_its_error(mcp: HttpClient, method: str, params: Any, headers: Any, status: int, code: int) -> None:
    answer = mcp.send(method, params, headers)
    assert (answer.status, answer.body["error"]["code"]) == (status, code)


def test_an_unknown_version_lists_the_supported_ones(node: Node) -> None:
    answer = HttpClient(node, "2099-01-01").send("tools/list")
    assert (answer.status, answer.body["error"]["data"]) == (400, {"supported": VERSIONS, "requested": "2099-01-01"})


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"{", -32700),
        (b'{"jsonrpc":"2.0","id":1,"method":"\xff"}', -32700),
        ('{"jsonrpc":"2.0","id":1,"method":"ping"}'.encode("utf-16"), -32700),
        (b'{"jsonrpc":"2.0","id":1,"method":"ping","params":' + b"[" * 100_000, -32700),
        (b'[{"jsonrpc":"2.0","id":1,"method":"ping"}]', -32600),
        (b'{"jsonrpc":"2.0","id":null,"method":"ping"}', -32600),
        (b'{"id":1,"method":"ping"}', -32600),
        (b"5", -32600),
    ],
    ids=range(8),
)
def test_a_body_that_is_not_a_request_is_refused(mcp: HttpClient, body: bytes, code: int) -> None:
    answer = mcp.post(body, {})
    assert (answer.status, answer.body["error"]["code"]) == (400, code)
    check_response(CURRENT, "", answer.body)


def test_only_post_is_allowed_and_bodies_are_limited(mcp: HttpClient) -> None:
    assert [mcp.post(None, {}, method).status for method in ("GET", "DELETE")] == [405, 405]
    assert mcp.post(b'\xef\xbb\xbf{"jsonrpc":"2.0","id":"a","method":"ping"}\r\n', {}).body["id"] == "a"
    assert mcp.post(None, {"Content-Length": str(2 << 20), "Expect": "100-continue"}).status == 413


def test_a_foreign_origin_is_refused_even_with_a_token(mcp: HttpClient) -> None:
    assert mcp.send("tools/list", headers={"Origin": "https://pages.example"}).status == 403
    rebound = {"Origin": "http://pages.example:8080", "Host": "pages.example:8080"}
    assert mcp.send("tools/list", headers=rebound).status == 403
    assert mcp.send("tools/list", headers={"Origin": mcp.node.url}).status == 200


# ---- the built-in tools ----


@pytest.mark.parametrize("version", VERSIONS)
def test_every_tool_works_in_every_version(node: Node, version: str) -> None:
    mcp, label = HttpClient(node, version), unique()
    assert list(mcp.tools()) == [*BUILT_IN, "shorten", "total"]
    ran = mcp.use("run_task", task_type="echo", data=[1, "ü", None], labels={"test": label})
    assert (ran["status"], ran["result"]) == ("completed", [1, "ü", None])
    assert "echoing" in mcp.use("get_task", id=ran["id"], log=True)["log"]
    assert mcp.use("shorten", text="one two three")["result"] == "one two"

    stuck = mcp.use("submit_task", task_type="ecko", labels={"test": label})
    assert "task type" in mcp.use("explain_task", id=stuck["id"])["why"]
    assert mcp.use("cancel_task", id=stuck["id"])["status"] == "cancelled"
    first = mcp.use("list_tasks", label=f"test={label}", limit=1)
    second = mcp.use("list_tasks", label=f"test={label}", limit=1, cursor=first["next_cursor"])
    assert [task["id"] for task in first["tasks"] + second["tasks"]] == [stuck["id"], ran["id"]]

    tasks = [{"name": "a", "task_type": "echo", "data": 1}, {"name": "b", "task_type": "echo", "dependencies": ["a"]}]
    assert mcp.use("submit_graph", tasks=tasks, dry_run=True)["critical_path"] == ["a", "b"]
    graph = mcp.use("submit_graph", tasks=tasks)
    assert mcp.finished(graph["id"])["status"] == "completed"
    assert {task["name"] for task in mcp.use("list_tasks", parent=graph["id"])["tasks"]} == {"a", "b"}

    types = {one["name"]: one for one in mcp.use("list_task_types")["task_types"]}
    assert types["shorten"]["tool"] == "shorten" and types["echo"]["agents"] == 1 and "tool" not in types["echo"]


def test_a_failed_task_is_an_error_that_the_model_can_read(mcp: HttpClient) -> None:
    assert "the disk is full" in mcp.error("run_task", task_type="broken")["message"]


@pytest.mark.parametrize(
    ("tool", "arguments", "said"),
    [
        ("run_task", {}, "'task_type' is missing"),
        ("run_task", {"task_type": "echo", "dat": 1}, "'data'"),
        ("run_task", {"task_type": "echo", "priority": 99}, "priority"),
        ("run_task", {"task_type": "echo", "key": " "}, "key"),
        ("run_task", {"task_type": "echo", "data": 1 << 70}, "64 bits"),
        ("run_task", {"task_type": "a\0"}, "NUL"),
        ("run_task", {"task_type": "echo", "deadline": "tomorrow"}, "deadline"),
        ("submit_graph", {"tasks": [{"name": "a", "task_type": "echo", "dependencies": ["a"]}]}, "cycle"),
        ("get_task", {"id": "7"}, "UUID"),
        ("get_task", {"id": str(uuid.UUID(int=7))}, "not found"),
        ("cancel_task", {"id": str(uuid.UUID(int=7))}, "not"),
        ("list_tasks", {"status": "done"}, "completed"),
        ("list_tasks", {"cursor": "zz"}, "cursor"),
        ("list_tasks", {"parent": "me"}, "UUID"),
        ("shorten", {}, "'text' is missing"),
        ("shorten", {"text": 5}, "text"),
        ("total", {"data": [{"text": "a", "words": "many"}]}, "words"),
        ("total", {}, "'data' is missing"),
    ],
)
def test_a_mistake_in_the_arguments_is_explained(mcp: HttpClient, tool: str, arguments: Any, said: str) -> None:
    assert said in mcp.error(tool, **arguments)["message"]


def test_data_arrives_unchanged(mcp: HttpClient) -> None:
    data = {"big": (1 << 63) - 1, "float": 1.0, "$blob": "0" * 64, "json": True, "text": '"\n\0', "tasks": [], "key": None}
    assert json.dumps(mcp.use("run_task", task_type="echo", data=data, key=None, priority=1.0)["result"]) == json.dumps(data)
    assert mcp.use("run_task", task_type="echo", data=None)["result"] is None


def test_calls_with_many_values_work_like_small_ones(mcp: HttpClient) -> None:
    assert mcp.use("total", data=[{"text": "a"}] * 20_000)["result"] == 40_000
    assert mcp.use("shorten", text="a b c " * 100_000)["result"] == "a b"
    tasks = [{"name": str(number), "task_type": "echo", "data": list(range(100))} for number in range(1_000)]
    assert mcp.use("submit_graph", tasks=tasks, dry_run=True)["width"] == 1_000
    assert "1000" in mcp.error("submit_graph", tasks=[*tasks, tasks[0]])["message"].replace(",", "")


def test_a_key_starts_one_task_whichever_way_it_is_sent(node: Node, mcp: HttpClient) -> None:
    key, data = unique(), {"text": "a b c", "words": 1}
    with ThreadPoolExecutor(4) as pool:
        ids = set(pool.map(lambda _: mcp.use("shorten", key=key, **data)["id"], range(4)))
    ids.add(mcp.use("run_task", task_type="shorten", data=data, key=key)["id"])
    ids.add(HttpClient(node, "2025-06-18").use("submit_task", key=key, data=data, task_type="shorten")["id"])
    ids.add(node.call("POST", "/tasks/distributed", {"task_type": "shorten", "task_data": data}, Idempotency_Key=key).body["id"])
    assert len(ids) == 1
    assert mcp.error("shorten", key=key, text="other")["code"] == "idempotency_mismatch"
    assert mcp.use("shorten", **data)["id"] != mcp.use("shorten", **data)["id"]
    graph = {"tasks": [{"name": "a", "task_type": "echo"}], "key": unique()}
    assert mcp.use("submit_graph", **graph)["tasks"] == mcp.use("submit_graph", **graph)["tasks"]


def test_long_work_returns_an_id_when_the_wait_ends(node: Node, admin: Client, mcp: HttpClient) -> None:
    started = HttpClient(node, "2025-11-25", query="?wait_ms=300").use("run_task", task_type="hold")
    assert "get_task" in started["message"] and "result" not in started
    admin.signal("go", "done", task_id=started["id"])
    assert mcp.finished(started["id"])["result"] == "done"
    assert HttpClient(node, query="?wait_ms=50000").send("tools/list").status == 422


@pytest.mark.parametrize("times", [9_000, 120_000], ids=["in the task", "in a blob"])
def test_a_long_result_is_read_in_parts(mcp: HttpClient, times: int) -> None:
    parts = [mcp.use("run_task", task_type="repeat", data=times)]
    while "next_offset" in parts[-1] and len(parts) < 100:
        parts.append(mcp.use("get_task", id=parts[0]["id"], offset=parts[-1]["next_offset"]))
    assert max(len(part["result_part"].encode()) for part in parts) <= 32 << 10
    assert json.loads("".join(part["result_part"] for part in parts)) == "ä€😀" * times
    assert "offset" in mcp.error("get_task", id=parts[0]["id"], offset=1 << 30)["message"]


def test_a_file_in_a_result_can_be_downloaded(mcp: HttpClient, admin: Client) -> None:
    drawn = mcp.use("run_task", task_type="draw")
    assert "blob download" in drawn["message"]
    assert admin.read_blob(Blob(drawn["result"]["picture"]["$blob"])) == b"not really a picture"


# ---- published task types ----


@pytest.mark.parametrize("version", VERSIONS)
def test_every_published_type_becomes_a_tool_that_runs_it(node: Node, admin: Client, version: str) -> None:
    tenant, text = unique(), {"type": "string"}
    examples = {
        "run_task": (None, {"data": 1}, 1),
        "billing.refund/ü": (text, {"data": "a"}, "a"),
        "billing_refund__": ({"type": "object", "properties": {"a": True}}, {"a": [1]}, {"a": [1]}),
        "lookup": ({"type": "object", "properties": {"key": text}}, {"data": {"key": "a"}}, {"key": "a"}),
        "x" * 50: ({"type": "array", "items": {"$ref": "#"}}, {"data": [[], [[]]]}, [[], [[]]]),
    }
    for task_type, (schema, _, _) in examples.items():
        admin.publish_task_type(task_type, f"About {task_type}", input_schema=schema, tenant=tenant)
    mcp = HttpClient(node, version, query=f"?tenant={tenant}&wait_ms=0")
    tools = {tool["title"]: tool for tool in mcp.tools().values() if "title" in tool}
    for task_type, (_, arguments, data) in examples.items():
        arguments, tool = {**arguments, "key": unique()}, tools[task_type]
        assert tool["description"] == f"About {task_type}" and tool["name"] not in BUILT_IN
        jsonschema.validate(arguments, tool["inputSchema"])
        task = node.call("GET", f"/tasks/distributed/{mcp.use(tool['name'], **arguments)['id']}").body
        assert (task["task_type"], task["task_data"], task["tenant"]) == (task_type, data, tenant)
    admin.unpublish_task_type("lookup", tenant=tenant)
    assert "lookup" not in mcp.tools() and "billing_refund__" not in HttpClient(node).tools()


def test_many_tools_are_listed_in_pages(node: Node, admin: Client) -> None:
    tenant, names = unique(), [f"a{number:03}" for number in range(120)]
    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(lambda name: node.call("PUT", f"/task-types/{name}?tenant={tenant}", {}).status < 300, names))
    mcp = HttpClient(node, query=f"?tenant={tenant}")
    first = mcp.result("tools/list")
    last = mcp.result("tools/list", cursor=first["nextCursor"])
    assert [tool["name"] for tool in first["tools"] + last["tools"]] == [*BUILT_IN, *names, "shorten", "total"]
    assert "nextCursor" not in last


# ---- questions ----


@pytest.mark.parametrize(
    ("version", "capabilities"), [(CURRENT, {}), (CURRENT, {"elicitation": {"url": {}}}), ("2025-11-25", {}), ("2025-06-18", {})]
)
def test_without_forms_the_response_says_where_to_answer(node: Node, admin: Client, version: str, capabilities: Any) -> None:
    mcp = HttpClient(node, version, capabilities)
    waiting = mcp.use("run_task", **YES_OR_NO)
    (question,), (asked,) = waiting["questions"], admin.get(waiting["id"]).questions
    assert question["prompt"] == "Question 1?"
    assert question["answer_with"] == f"echo ANSWER | taskquorum input {waiting['id']} - --question {asked['id']}"
    admin.give_input(waiting["id"], False, question=asked["id"])
    assert mcp.finished(waiting["id"])["result"] == [False]


def test_the_model_cannot_answer_a_question(node: Node) -> None:
    person, model = HttpClient(node, capabilities=FORMS), HttpClient(node, capabilities=FOLLOWS_TASKS)
    asking = person.call("run_task", YES_OR_NO)
    task_id, responses = asking["requestState"], accept(asking, answer=True)
    assert person.error("get_task", id=task_id, inputResponses=responses)["code"] == "unknown_field"
    for client in (model, HttpClient(node, "2025-11-25")):
        assert client.call("get_task", {"id": task_id}, inputResponses=responses)["structuredContent"]["questions"]
    assert model.send("tasks/update", {"taskId": task_id, "inputResponses": responses}).body["error"]["code"] == -32021
    assert model.use("get_task", id=task_id)["questions"]


def test_forms_ask_each_question_and_the_repeated_call_starts_no_task(node: Node) -> None:
    mcp, label = HttpClient(node, capabilities=FORMS), unique()
    order = {"type": "object", "properties": {"count": {"type": "integer", "minimum": 1}, "tags": {"type": "array"}}}
    arguments = {"task_type": "ask", "data": [{"type": "boolean"}, order], "labels": {"test": label}}

    def again(asking: Any, responses: Any) -> Any:
        return mcp.call("run_task", arguments, requestState=asking["requestState"], inputResponses=responses)

    first = mcp.call("run_task", arguments)
    assert form_of(first)["requestedSchema"]["properties"] == {"answer": {"type": "boolean"}}
    second = again(first, accept(first, answer=True))
    assert form_of(second)["message"] == "Question 2?"
    assert again(first, accept(first, answer=False))["inputRequests"] == second["inputRequests"]
    corrected = again(second, accept(second, count=0))
    assert "was not accepted" in form_of(corrected)["message"]
    done = again(corrected, accept(corrected, count=2, tags='["a"]'))
    assert done["structuredContent"]["result"] == [True, {"count": 2, "tags": ["a"]}]
    assert len(mcp.use("list_tasks", label=f"test={label}")["tasks"]) == 1


@pytest.mark.parametrize("action", ["decline", "cancel"])
def test_a_declined_form_leaves_the_question_open(node: Node, action: str) -> None:
    mcp = HttpClient(node, capabilities=FORMS)
    asking = mcp.call("run_task", YES_OR_NO)
    responses = {key: {"action": action, "content": {"answer": True}} for key in asking["inputRequests"]}
    left = mcp.call("run_task", YES_OR_NO, requestState=asking["requestState"], inputResponses=responses)["structuredContent"]
    assert "taskquorum input" in left["questions"][0]["answer_with"]
    assert mcp.call("get_task", {"id": left["id"]})["inputRequests"] == asking["inputRequests"]


def test_an_agent_without_steps_gets_each_answer_for_its_own_question(node: Node) -> None:
    mcp, name = HttpClient(node, capabilities=FORMS), unique()
    poll = {"agent_epoch": node.call("POST", "/agents", {"id": name, "task_types": [name]}).body["agent_epoch"], "wait_ms": 1_000}
    task_id = mcp.use("submit_task", task_type=name)["id"]

    def ask(prompt: str) -> Any:
        (given,) = until(lambda: node.call("POST", f"/agents/{name}/poll", poll).body["assignments"], "an assignment", TIMEOUT_S)
        question = {"agent_id": name, "epoch": given["epoch"], "name": prompt, "prompt": prompt}
        assert node.call("POST", f"/tasks/{task_id}/suspend", question).status == 200
        return mcp.call("get_task", {"id": task_id})

    first = ask("Colour?")
    assert "inputRequests" not in mcp.call("get_task", {"id": task_id}, inputResponses=accept(first, answer="blue"))
    ask("Size?")
    assert form_of(mcp.call("get_task", {"id": task_id}, inputResponses=accept(first, answer="blue")))["message"] == "Size?"


def test_the_question_of_a_descendant_reaches_the_person(node: Node) -> None:
    mcp = HttpClient(node, capabilities=FORMS)
    graph = mcp.use("submit_graph", tasks=[{"name": "a", "task_type": "delegate", "data": 0}])
    arguments = {"id": graph["id"], "wait_s": 50}
    asking = mcp.call("get_task", arguments)
    done = mcp.call("get_task", arguments, requestState=asking["requestState"], inputResponses=accept(asking, answer=True))
    assert done["structuredContent"]["status"] == "completed"
    assert mcp.use("get_task", id=graph["tasks"][0]["id"])["result"] == [True]


# ---- the tasks extension ----


def reaches(mcp: HttpClient, task_id: str, status: str) -> Any:
    return until(lambda: (task := mcp.result("tasks/get", taskId=task_id))["status"] == status and task, status, TIMEOUT_S)


def test_an_mcp_task_completes_fails_or_is_cancelled(node: Node, admin: Client) -> None:
    mcp = HttpClient(node, capabilities=FOLLOWS_TASKS, query="?wait_ms=0")
    held, dropped, broken = (mcp.call("run_task", {"task_type": name}) for name in ("hold", "hold", "broken"))
    assert (held["resultType"], held["status"], held["ttlMs"]) == ("task", "working", None)
    admin.signal("go", 5, task_id=held["taskId"])
    done = reaches(mcp, held["taskId"], "completed")
    assert done["result"]["structuredContent"]["result"] == 5 and done["lastUpdatedAt"] > done["createdAt"]
    assert reaches(mcp, broken["taskId"], "completed")["result"]["isError"] is True
    for task in (dropped, held):
        assert mcp.result("tasks/cancel", taskId=task["taskId"]).keys() == {"resultType", "_meta"}
    reaches(mcp, dropped["taskId"], "cancelled")
    reaches(mcp, held["taskId"], "completed")
    for method in ("tasks/get", "tasks/update", "tasks/cancel"):
        for unknown in ("nothing", str(uuid.uuid4())):
            assert mcp.send(method, {"taskId": unknown}).body["error"]["code"] == -32602


def test_an_mcp_task_asks_only_a_client_that_shows_forms(node: Node) -> None:
    plain, mcp = HttpClient(node, capabilities=FOLLOWS_TASKS), HttpClient(node, capabilities=FOLLOWS_TASKS | FORMS)
    task_id = mcp.call("run_task", YES_OR_NO)["taskId"]
    asking, waiting = reaches(mcp, task_id, "input_required"), plain.result("tasks/get", taskId=task_id)
    assert waiting["status"] == "working" and "taskquorum input" in waiting["statusMessage"]
    wrong = mcp.send("tasks/update", {"taskId": task_id, "inputResponses": accept(asking, answer="yes")})
    assert wrong.body["error"]["code"] == -32602
    for answer in (True, False):
        mcp.result("tasks/update", taskId=task_id, inputResponses=accept(asking, answer=answer) | {"other": {"action": "accept"}})
    assert reaches(mcp, task_id, "completed")["result"]["structuredContent"]["result"] == [True]


# ---- tokens, scopes and tenants ----


def test_a_request_needs_a_valid_token(mcp: HttpClient) -> None:
    for authorization in (None, "Bearer tq_abc_" + "0" * 40):
        answer = mcp.send("server/discover", headers={"Authorization": authorization})
        assert answer.status == 401 and answer.headers["www-authenticate"].startswith("Bearer")


@pytest.mark.parametrize("scope", ["read", "submit", "work", "operate"])
def test_each_tool_needs_the_scope_of_its_http_route(node: Node, admin: Client, mcp: HttpClient, scope: str) -> None:
    limited = with_token(node, admin, scope, query="?wait_ms=0")
    task, task_id = {"task_type": "nobody"}, mcp.use("submit_task", task_type="nobody")["id"]
    submit = ("POST", "/tasks/distributed", task)
    routes = {
        "run_task": (task, submit),
        "submit_task": (task, submit),
        "submit_graph": ({"tasks": [{"name": "a", **task}]}, submit),
        "shorten": ({"text": "a"}, submit),
        "get_task": ({"id": task_id}, ("GET", f"/tasks/distributed/{task_id}")),
        "list_tasks": ({}, ("GET", "/tasks/distributed")),
        "explain_task": ({"id": task_id}, ("GET", f"/tasks/{task_id}/explain")),
        "list_task_types": ({}, ("GET", "/task-types")),
        "cancel_task": ({"id": task_id}, ("POST", f"/tasks/{task_id}/cancel")),
    }
    listed = limited.tools()
    for tool, (arguments, request) in routes.items():
        code = limited.call(tool, arguments)["structuredContent"].get("error", {}).get("code")
        is_refused = node.call(*request, Authorization=f"Bearer {limited.token}").status == 403
        assert (code, tool in listed) == (("missing_scope", False) if is_refused else (None, True)), tool


def test_a_token_that_may_not_answer_gets_no_form(node: Node, admin: Client) -> None:
    asking = HttpClient(node, capabilities=FORMS).call("run_task", YES_OR_NO)
    task_id, responses = asking["requestState"], accept(asking, answer=True)
    reader = with_token(node, admin, "read", capabilities=FORMS | FOLLOWS_TASKS)
    assert reader.send("tasks/update", {"taskId": task_id, "inputResponses": responses}).status == 403
    assert reader.call("get_task", {"id": task_id}, inputResponses=responses)["structuredContent"]["questions"]


def test_a_tenant_sees_nothing_of_another(node: Node, admin: Client) -> None:
    key, tenant = unique(), unique()
    asking = with_token(node, admin, "submit", tenant=tenant, capabilities=FORMS).call("run_task", {**YES_OR_NO, "key": key})
    task_id, responses = asking["requestState"], accept(asking, answer=True)
    admin.publish_task_type("secret", tenant=tenant)
    other = with_token(node, admin, "submit", "read", tenant=unique(), capabilities=FORMS | FOLLOWS_TASKS)

    for tool in ("get_task", "explain_task", "cancel_task"):
        assert other.error(tool, id=task_id)["code"] == "not_found"
    for method in ("tasks/get", "tasks/update", "tasks/cancel"):
        assert other.send(method, {"taskId": task_id, "inputResponses": responses}).body["error"]["code"] == -32602
    stolen = other.call("run_task", YES_OR_NO, requestState=task_id, inputResponses=responses)
    assert stolen["structuredContent"]["error"]["code"] == "not_found"
    assert other.use("list_tasks") == other.use("list_tasks", parent=task_id) == {"tasks": []}
    assert "secret" not in other.tools() and "error" in other.send("tools/call", {"name": "secret"}).body
    assert other.use("submit_task", **YES_OR_NO, key=key)["id"] != task_id
    other.query = f"?tenant={tenant}"
    assert other.send("tools/list").status == 403
    assert admin.get(task_id).questions


def test_a_token_that_is_limited_to_task_types_reads_only_those(node: Node, admin: Client, mcp: HttpClient) -> None:
    worker = HttpClient(node, token=admin.create_token(["work"], task_types=["echo"])["token"])
    assert worker.use("get_task", id=mcp.use("submit_task", task_type="echo")["id"])["task_type"] == "echo"
    assert worker.error("get_task", id=mcp.use("submit_task", task_type="nobody")["id"])["code"] == "wrong_task_type"


def test_revoking_a_token_ends_its_waiting_call(node: Node, admin: Client, mcp: HttpClient) -> None:
    token, label = admin.create_token(["submit"]), unique()
    params = {"name": "run_task", "arguments": {"task_type": "hold", "labels": {"test": label}}}
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(HttpClient(node, token=token["token"]).send, "tools/call", params)
        until(lambda: mcp.use("list_tasks", label=f"test={label}")["tasks"], "the task exists", TIMEOUT_S)
        admin.revoke_token(token["id"])
        assert waiting.result().status == 401


def test_a_repeated_key_is_marked(mcp):
    key = unique()
    first, second = (mcp.use("run_task", task_type="echo", key=key) for _ in range(2))
    assert "repeated" not in first and second["id"] == first["id"] and second.keys() >= {"repeated", "created_at"}


@pytest.mark.parametrize("field", [{"type": "str"}, {"required": True}, {"items": {"minimum": "1"}}])
def test_an_invalid_schema_is_neither_published_nor_listed(admin, field):
    schema = {"type": "object", "properties": {"a": field}}
    with pytest.raises(InvalidError, match="not a valid JSON Schema"):
        admin.publish_task_type("mistyped", input_schema=schema)
    assert listed_schema(json.dumps(schema).encode()) is None


def test_data_of_any_kind_has_types():
    for schema in (json.loads(bytes(listed_schema(b"null"))), input_schema(TaskArguments)):
        assert {"type": "object"} in schema["properties"]["data"]["anyOf"]
