"""Each mistake that a newcomer makes with curl gets an error that names the fix."""

from typing import Any

import pytest

from taskquorum_server.http import route_hints
from taskquorum_server.http.routing import Router
from taskquorum_server.routes import ROUTES

from .fake import Api

TASK = "0193e5a0-0000-7000-8000-00000000000a"
SUBMIT = "/tasks/distributed"
ROUTER = Router(ROUTES)


@pytest.mark.parametrize(
    ("method", "path", "hint"),
    [
        ("POST", "/api/v1/tasks", "Did you mean POST /api/v1/tasks/distributed (submit a task"),
        ("GET", "/api/v1/tasks", "Did you mean GET /api/v1/tasks/distributed (list or search tasks"),
        ("POST", "/api/v1/task", "POST /api/v1/tasks/distributed ("),
        ("POST", "/api/v1/tasks/distrbuted", "POST /api/v1/tasks/distributed ("),
        ("GET", f"/api/v1/tasks/{TASK}", "GET /api/v1/tasks/distributed/{id} ("),
        ("GET", f"/api/v1/tasks/{TASK}/status", "GET /api/v1/tasks/distributed/{id} ("),
        ("GET", f"/api/v1/tasks/distributed/{TASK}/result", "GET /api/v1/tasks/{id}/result ("),
        ("DELETE", f"/api/v1/tasks/{TASK}", "POST /api/v1/tasks/{id}/cancel ("),
        ("GET", "/api/v1/cluster", "GET /api/v1/cluster/status ("),
        ("GET", "/api/v1/agents/a/", "Remove the trailing slash. Did you mean GET /api/v1/agents/{id} ("),
        ("POST", "/tasks/distributed", "API paths start with /api/v1. Did you mean POST /api/v1/tasks/distributed ("),
        ("POST", "/tasks", "API paths start with /api/v1. Did you mean POST /api/v1/tasks/distributed ("),
        ("GET", "/api/v2/agents", "API paths start with /api/v1. Did you mean GET /api/v1/agents ("),
        ("GET", "/state/a/b/c", "GET /api/v1/state/{key} ("),
        ("GET", "/health", "Did you mean GET /healthz ("),
        ("GET", "/", "GET /docs lists its endpoints"),
        ("GET", "/api/v1/zebra", "GET /docs lists its endpoints"),
    ],
)
def test_an_unknown_path_suggests_the_nearest_route(method: str, path: str, hint: str) -> None:
    assert ROUTER.match(path) is None
    assert hint in route_hints.no_such_endpoint(ROUTER, method, path).detail


@pytest.mark.parametrize("path", ["/api/v1/tasks/" + "x" * 8000, "/api/v1/tasks" + "/x" * 20])
def test_a_long_path_is_not_compared_with_any_route(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(route_hints, "_index", None)
    assert len(route_hints.no_such_endpoint(ROUTER, "GET", path).detail) < 300


@pytest.mark.parametrize(
    ("method", "path", "status", "hint"),
    [
        ("POST", "/tasks", 404, "Did you mean POST /api/v1/tasks/distributed ("),
        ("POST", "/api/tasks/distributed", 404, "API paths start with /api/v1"),
        ("PUT", SUBMIT, 405, "Use GET (list or search tasks, newest first) or POST (submit a task"),
        ("GET", f"/tasks/{TASK}/cancel", 405, "Use POST (cancel a task"),
        ("DELETE", SUBMIT, 405, "Use GET (list or search tasks"),
        ("POST", f"{SUBMIT}/", 405, "Remove the trailing slash"),
        ("GET", f"{SUBMIT}/", 422, "the id in the path is empty. Add it, or remove the extra slash"),
        ("GET", f"{SUBMIT}/{TASK}?wait=30", 422, "Did you mean 'wait_ms'?"),
        ("GET", f"{SUBMIT}/{TASK}?wait_ms=30s", 422, "wait_ms must be a number of milliseconds"),
        ("GET", f"{SUBMIT}?page=2", 422, "The valid parameters are status, task_type"),
    ],
)
async def test_a_wrong_url_or_method_names_the_fix(api: Api, method: str, path: str, status: int, hint: str) -> None:
    response = await api.call(method, path)
    assert response.status == status
    assert hint in response.json["detail"]


@pytest.mark.parametrize(
    ("fields", "pointer", "hint"),
    [
        ({"run_ms": 1}, "/run_ms", """It belongs under 'timeouts', as in {"timeouts": {"run_ms": ...}}"""),
        ({"max_attempts": 1}, "/max_attempts", "It belongs under 'retry'"),
        ({"key": "k"}, "/key", "It belongs under 'concurrency' or 'rate_limit'"),
        ({"max_attempt": 1}, "/max_attempt", "Did you mean 'max_attempts'? That field belongs under 'retry'"),
        ({"max_retries": 1}, "/max_retries", "Did you mean 'max_attempts'? That field belongs under 'retry'"),
        ({"timeout": 1}, "/timeout", "Did you mean 'timeouts'?"),
        ({"data": 1}, "/data", "Did you mean 'task_data'?"),
        ({"args": [1]}, "/args", "Did you mean 'task_data'?"),
        ({"url": "x"}, "/url", "move your own data into 'task_data'"),
        ({"timeouts": {"priority": 1}}, "/timeouts/priority", "Move it out of 'timeouts'"),
        ({"timeouts": {"x": 1}}, "/timeouts/x", "The valid fields are queue_ms, run_ms, total_ms"),
        ({"tasks": [{"task_type": "t", "run_ms": 1}]}, "/tasks/0/run_ms", "It belongs under 'timeouts'"),
        ({"tasks": [], "run_ms": 1}, "/run_ms", '{"tasks": [{"timeouts": {"run_ms": ...}}]}'),
    ],
)
async def test_an_unknown_field_says_where_it_belongs(api: Api, fields: dict[str, Any], pointer: str, hint: str) -> None:
    problem = (await api.call("POST", SUBMIT, {"task_type": "t", **fields})).json
    assert (problem["code"], problem["field"]) == ("unknown_field", pointer)
    assert hint in problem["detail"]


async def test_an_invalid_key_points_to_its_map(api: Api) -> None:
    assert (await api.call("POST", SUBMIT, {"task_type": "t", "labels": {"": "a"}})).json["field"] == "/labels"


async def test_a_misspelt_operation_of_a_transaction_gets_a_hint(api: Api) -> None:
    problem = (await api.call("POST", "/txn", {"then": [{"sumbit": {}}]})).json
    assert "Did you mean 'submit'?" in problem["detail"]


@pytest.mark.parametrize(
    ("fields", "detail"),
    [
        (
            {"timeouts": {"run_ms": "30s"}},
            'run_ms must be a whole number of milliseconds, got "30s". Write 30000, without quotes',
        ),
        ({"timeouts": {"run_ms": "1.5 min"}}, "Write 90000, without quotes"),
        ({"timeouts": {"run_ms": "30"}}, 'got "30". For example, write 30000 without quotes for 30 seconds'),
        ({"timeouts": 30}, "timeouts must be an object, got 30"),
        ({"priority": "high"}, 'priority must be an integer, got "high"'),
        ({"priority": 11}, "priority must be at most 10, got 11"),
        ({"task_type": ""}, 'task_type must have at least 1 character, got ""'),
        ({"on_dependency_failure": "stop"}, 'on_dependency_failure must be one of fail, run, skip, got "stop"'),
        ({"deadline": "2030-01-31T12:00:00"}, "deadline must be an RFC 3339 time with a time zone, such as"),
        ({"dependencies": [7]}, "item 0 of dependencies must be a string, got 7"),
        ({"labels": {"a": 1}}, "each value in labels must be a string, got an integer"),
        ({"labels": {"": "a"}}, "each key in labels must have at least 1 character"),
    ],
)
async def test_an_invalid_value_is_quoted_with_the_rule(api: Api, fields: dict[str, Any], detail: str) -> None:
    response = await api.call("POST", SUBMIT, {"task_type": "t", **fields})
    assert response.status == 422
    assert detail in response.json["detail"]


@pytest.mark.parametrize(
    ("content_type", "body", "status", "hint"),
    [
        ("application/x-www-form-urlencoded", b'{"task_type": "t"}', 415, "With curl, add -H 'Content-Type: application/json'"),
        ("application/x-www-form-urlencoded", b"task_type=t", 415, "Send the body as JSON instead of a form"),
        ("application/json", b"task_type=t&priority=1", 400, "the body is form-encoded, but it must be JSON"),
        ("application/json", b"{'task_type': 't'}", 400, "object keys must be strings"),
        ("application/json", b"task.json", 400, "use -d @task.json"),
    ],
)
async def test_a_body_that_is_not_json_names_the_fix(api: Api, content_type: str, body: bytes, status: int, hint: str) -> None:
    response = await api.call("POST", SUBMIT, body, content_type=content_type)
    assert response.status == status
    assert hint in response.json["detail"]
