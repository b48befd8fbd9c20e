"""Tests that the router, the OpenAPI document and the docs page agree."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from taskquorum.common.protocol import API_BASE, STATUSES
from taskquorum_server.http.openapi import document
from taskquorum_server.http.routing import Router
from taskquorum_server.routes import ROUTES

from . import contract
from .fake import Api

SEVEN = {
    ("post", "/tasks/distributed"), ("get", "/tasks/distributed/{id}"), ("get", "/cluster/status"), ("get", "/cluster/nodes"),
    ("post", "/cluster/nodes/{id}/drain"), ("get", "/coordination/stats"), ("post", "/tasks/{id}/reschedule"),
}  # fmt: skip
"""The core paths, which never change."""


def operations(shown: dict[str, Any]) -> set[tuple[str, str]]:
    return {(method, path) for path, methods in shown["paths"].items() for method in methods}


async def test_every_route_is_described_and_every_description_routed(api: Api) -> None:
    shown = (await api.call("GET", "/openapi.json")).json
    assert shown["openapi"].startswith("3.1")
    described = operations(shown)
    assert described == {(route.method.lower(), re.sub(r":path", "", route.path)) for route in ROUTES}
    assert {(method, API_BASE + path) for method, path in SEVEN} <= described
    for method, path in described:
        found = Router(ROUTES).match(path.replace("{", "").replace("}", ""))
        assert found is not None and method.upper() in found[0], path


async def test_the_document_requires_a_token_only_with_access_control(api: Api) -> None:
    async def choices() -> set[bool]:
        shown = (await api.call("GET", "/openapi.json")).json
        return {{} in call["security"] for path, calls in shown["paths"].items() for call in calls.values() if "/tasks" in path}

    assert await choices() == {True}
    api.guard()
    assert await choices() == {False}


def test_every_array_declares_its_item_type() -> None:
    """Client generators omit anything that contains an array without an item type."""

    def arrays(value: Any) -> list[Any]:
        if isinstance(value, list):
            return [found for item in value for found in arrays(item)]
        if not isinstance(value, dict):
            return []
        own = [value] if value.get("type") == "array" else []
        return own + [found for item in value.values() for found in arrays(item)]

    found = arrays(document(ROUTES, "1"))
    assert found and all("items" in array or "prefixItems" in array for array in found)


def test_references_resolve_and_names_are_unique() -> None:
    shown = document(ROUTES, "1")
    text = repr(shown)
    for name in re.findall(r"#/components/schemas/([\w.]+)", text):
        assert name in shown["components"]["schemas"]


def test_operations_keep_their_names() -> None:
    """Generated clients use these names for their functions. Add new routes to operations.txt, but never change a line."""
    named = [f"{route.name} {route.method} {route.path.replace(':path', '')}" for route in ROUTES]
    assert sorted(named) == Path(__file__).with_name("operations.txt").read_text().splitlines()
    names = [route.name for route in ROUTES]
    assert len(names) == len(set(names))
    assert all(re.fullmatch("[a-z]+(_[a-z0-9]+)*", name) for name in names)


def test_timestamps_and_enums_are_declared_in_the_schema() -> None:
    """Client generators would otherwise treat these fields as plain strings."""
    schemas = document(ROUTES, "1")["components"]["schemas"]
    task = schemas["Task"]["properties"]
    assert task["created_at"] == {"type": "string", "format": "date-time"}
    assert task["deadline"] == {"anyOf": [{"type": "string", "format": "date-time"}, {"type": "null"}]}
    assert task["status"] == {"type": "string", "enum": list(STATUSES)}
    assert schemas["Negotiation"]["properties"]["state"]["type"] == "string"


async def test_the_contract_check_detects_responses_that_violate_the_schema(api: Api) -> None:
    """A response with an extra field, a missing field and a field of the wrong type has three violations."""
    path = f"{API_BASE}/state/a"
    whole = {"key": "a", "value": 1, "revision": 5, "create_revision": 5, "version": 1, "lease": None}
    assert list(contract.faults("GET", path, 200, "application/json", json.dumps(whole).encode())) == []
    del whole["lease"]
    wrong = json.dumps(whole | {"version": "1", "colour": "red"}).encode()
    assert len(list(contract.faults("GET", path, 200, "application/json", wrong))) == 3
    assert len(list(contract.faults("GET", path, 206, "application/json", wrong))) == 1
    api.native.key = lambda tenant, key: (9, wrong, 5)
    with pytest.raises(AssertionError, match="colour"):
        await api.call("GET", "/state/a")


def test_path_parameters_are_described() -> None:
    for path, methods in document(ROUTES, "1")["paths"].items():
        for operation in methods.values():
            named = {item["name"] for item in operation.get("parameters", ()) if item["in"] == "path"}
            assert named == set(re.findall(r"\{(\w+)\}", path))
    task = document(ROUTES, "1")["paths"][f"{API_BASE}/tasks/{{id}}/graph"]["get"]["parameters"][0]
    assert task["schema"] == {"type": "string", "format": "uuid"}


async def test_the_docs_page_needs_no_network(api: Api) -> None:
    answer = await api.call("GET", "/docs")
    page = answer.body.decode()
    assert answer.headers["content-type"].startswith("text/html")
    assert not re.search(r"(src|href)\s*=", page)
    for route in ROUTES:
        assert re.sub(":path", "", route.path) in page


@pytest.mark.parametrize(
    ("path", "params"),
    [
        ("/api/v1/state/a/b//c", {"key": "a/b//c"}),
        ("/api/v1/agents/a%2Fb/drain", {"id": "a/b"}),
        ("/api/v1/agents/distributed", {"id": "distributed"}),
        ("/api/v1/tasks/distributed/x", {"id": "x"}),
        ("/api/v1/tasks/x/result", {"id": "x"}),
        ("/api/v1/tasks/x", None),
        ("/api/v1/agents/", {"id": ""}),
        ("/api/v1", None),
        ("/", None),
        ("//api/v1/agents", None),
    ],
)
def test_the_router_extracts_path_parameters(path: str, params: dict[str, str] | None) -> None:
    found = Router(ROUTES).match(path)
    assert (None if found is None else found[1]) == params
