"""Tests how settings, tenants, pauses, templates and schedules are stored and validated."""

import json
from typing import Any

import msgspec
import pytest

from taskquorum.errors import InvalidError
from taskquorum_server.features.documents.templates import instantiate
from taskquorum_server.features.tasks.planning_context import stored_template

from .fake import Api


async def put(api: Api, path: str, body: Any, **headers: str) -> Any:
    return await api.call("PUT", path, body, **headers)


async def test_a_document_is_written_whole_and_shown(api: Api) -> None:
    api.native.decide = lambda name, fields: {"key_version": 1}
    answer = await put(api, "/tenants/a%20b", {"weight": 3}, If_Match='"5"')
    assert (answer.status, answer.headers["etag"]) == (201, '"7"')
    assert answer.json.items() >= {"id": "a b", "weight": 3, "max_live": None, "max_bytes": None}.items()
    assert api.native.proposed[-1][1]["condition"] == {"revision": 5}
    assert (await api.call("GET", "/tenants/a%20b")).json == answer.json
    assert (await api.call("GET", "/tenants/other")).status == 404
    refused = await api.call("DELETE", "/tenants/a%20b")  # Every tenant of the fake node has a schedule.
    assert (refused.status, refused.json["code"]) == (409, "tenant_in_use")
    assert (await api.call("DELETE", "/pauses/a%20b")).json == {"revision": 7}
    assert api.native.proposed[-1] == ("delete_document", {"kind": "pause", "name": "a b"})
    listed = await api.call("GET", "/templates?tenant=t&limit=2")
    assert (len(listed.json["items"]), listed.json["next_cursor"], listed.json["revision"]) == (1, "next", 9)
    assert api.native.queries[-1] == {"kind": "template", "tenant": "t", "limit": 2, "count": False}


async def test_settings_store_only_the_given_fields(api: Api) -> None:
    answer = await put(api, "/settings", {"retention": {"tasks_max": 5}, "limits": {}})
    assert answer.status == 200
    assert api.native.proposed[-1][1]["value"] == {"retention": {"tasks_max": 5}, "limits": {}}


async def test_a_tenant_at_its_limit_gets_429(api: Api) -> None:
    api.native.decide = lambda name, fields: {"refusal": 20, "field": "/tenant", "detail": "enough"}
    answer = await api.call("POST", "/tasks/distributed", {"task_type": "t"})
    assert (answer.status, answer.json["code"], answer.json["field"]) == (429, "tenant_limit", "/tenant")


SCHEDULE = {"every_ms": 1000, "task": {"task_type": "t"}}
GRAPH = {"tasks": [{"task_type": "t"}]}


@pytest.mark.parametrize(
    ("path", "body", "field"),
    [
        ("/settings", {"weights": {"match": 10_001}}, "/weights/match"),
        ("/settings", {"retention": {"tasks": 1}}, "/retention/tasks"),
        ("/settings", {"limits": {"live_tasks": 0}}, "/limits/live_tasks"),
        ("/tenants/a", {"weight": 0}, "/weight"),
        ("/tenants/a", {"max_live": -1}, "/max_live"),
        ("/pauses/a", {}, ""),
        ("/pauses/a", {"all": True, "task_type": "t"}, ""),
        ("/pauses/a", {"label": "a"}, "/label"),
        ("/templates/a", {"graph": {"tasks": {}}}, "/graph/tasks"),
        ("/templates/a", {"graph": {"tasks": [{"task_type": "t", "other": 1}]}}, "/graph/tasks/0/other"),
        (
            "/templates/a",
            {"graph": {"tasks": [{"task_type": "t", "task_data": {"a": {"$param": "p"}}}]}},
            "/graph/tasks/0/task_data/a",
        ),
        ("/templates/a", {"graph": GRAPH, "parameters": {"p": {"type": "integer", "default": "x"}}}, "/parameters/p/default"),
        ("/templates/a", {"graph": {"labels": {"$param": "p"}, **GRAPH}, "parameters": {"p": {}}}, "/graph/labels"),
        ("/schedules/a", {"task": {"task_type": "t"}}, "/cron"),
        ("/schedules/a", {**SCHEDULE, "cron": "* * * * *"}, "/cron"),
        ("/schedules/a", {"cron": "61 * * * *", "task": {"task_type": "t"}}, "/cron"),
        ("/schedules/a", {"cron": "* * * * *", "timezone": "Europe", "task": {"task_type": "t"}}, "/timezone"),
        ("/schedules/a", {"every_ms": 1000, "task": {}}, "/task/task_type"),
        ("/schedules/a", {"every_ms": 1000, "task": {"task_type": "t", "deadline": "2030-01-01T00:00:00Z"}}, "/task/deadline"),
        ("/schedules/a", {"every_ms": 1000, "task": {"tasks": [{"task_type": "t", "id": "x"}]}}, "/task/tasks/0/id"),
        ("/schedules/a", {"every_ms": 1000, "task": 3}, "/task"),
    ],
)
async def test_an_invalid_document_is_rejected_with_its_field(api: Api, path: str, body: Any, field: str) -> None:
    answer = await put(api, path, body)
    assert (answer.status, answer.json.get("field")) == (422, field), answer
    assert api.native.proposed == []


async def test_a_template_is_looked_up_in_the_submitters_tenant(api: Api) -> None:
    await put(api, "/templates/report", {"graph": GRAPH, "parameters": {"n": {"type": "integer"}}})
    api.native.proposed[-1][1]["value"] |= {"name": "report", "tenant": "default", "version": 3, "revision": 7}
    found = stored_template(api.native, "default", "report", "/decompose")
    assert (found.version, json.loads(instantiate(found, {"n": msgspec.Raw(b"1")}))) == (3, {"tasks": [{"task_type": "t"}]})
    with pytest.raises(InvalidError) as refused:
        stored_template(api.native, "other", "report", "/decompose")
    assert (refused.value.code, refused.value.field) == ("unknown_template", "/decompose")


async def test_a_template_with_parameters_in_typed_fields_is_accepted(api: Api) -> None:
    parameters = {"who": {"type": "string"}, "n": {"type": "integer"}, "data": {}}
    task = {"task_type": {"$param": "who"}, "priority": {"$param": "n"}, "task_data": {"$param": "data"}, "name": "a"}
    later = {"task_type": "t", "not_before": {"$param": "who"}, "dependencies": ["a"]}
    body = {"parameters": parameters, "graph": {"tasks": [task, later], "join": {"policy": "quorum", "count": {"$param": "n"}}}}
    assert (await put(api, "/templates/report", body)).status == 200
    assert api.native.proposed[-1][1]["tenant"] == "default"
