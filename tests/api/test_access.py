"""Tests token authentication: every route requires a scope, and revoking a token ends the requests that use it."""

import asyncio
from typing import Any

import pytest

from taskquorum_server.auth import access
from taskquorum_server.auth.authenticator import FRESH_S, AccessControl
from taskquorum_server.http.routing import Route
from taskquorum_server.routes import ROUTES

from .fake import ADMIN_TOKEN, Answer, Api, read_head

ID = "0193e5a0-0000-7000-8000-000000000001"


def concrete(route: Route) -> str:
    """Returns the route's path with its parameters replaced by sample values."""
    return route.path.replace("{id}", ID).replace("{name}", "n").replace("{key:path}", "k")


async def ask(api: Api, route: Route, token: str) -> Answer:
    """Sends a request without a body. An authorized caller gets either a normal response or a validation error."""
    reader, writer = await api.open(route.method, concrete(route), **({"Authorization": f"Bearer {token}"} if token else {}))
    try:
        async with asyncio.timeout(10):
            status, headers = await read_head(reader)
            size = headers.get("content-length")
            return Answer(status, headers, b"" if size is None else await reader.readexactly(int(size)))
    finally:
        writer.close()


async def test_no_route_is_reachable_without_its_scope(api: Api) -> None:
    """Requests every route without a token, with an unknown token, and with a token for each scope."""
    api.guard()
    api.token = ""
    tokens = {scope: api.make_token(scope) for scope in access.SCOPES}
    stranger = access.new_token()[1]
    for route in ROUTES:
        where = f"{route.method} {route.path}"
        assert route.permission is not access.ADMIN_ONLY, f"{where} has no entry in auth/permissions.py"
        for token in ("", stranger):
            answer = await ask(api, route, token)
            assert (answer.status == 401) != route.permission.open, where
            if answer.status == 401:
                assert answer.headers["www-authenticate"].startswith("Bearer"), where
        for scope, token in tokens.items():
            before = len(api.native.proposed)
            answer = await ask(api, route, token)
            if route.permission.open or scope == "admin" or scope in route.permission.scopes:
                assert answer.status not in (401, 403), f"{where} by {scope}: {answer}"
            else:
                assert (answer.status, answer.json.get("code")) == (403, "missing_scope"), f"{where} by {scope}: {answer}"
                assert all(wanted in answer.json["detail"] for wanted in route.permission.scopes), where
                assert len(api.native.proposed) == before, where


def test_the_narrow_scopes_allow_only_their_routes() -> None:
    def routes_of(scope: str) -> set[str]:
        return {route.name for route in ROUTES if scope in route.permission.scopes} - {"sign_out"}

    assert (routes_of("metrics"), routes_of("log")) == ({"get_metrics", "get_metrics_v1"}, {"list_log_rows"})
    assert "list_log_rows" not in routes_of("read")


async def test_cluster_wide_routes_reject_tenant_tokens(api: Api) -> None:
    api.guard()
    token = api.make_token("admin", tenant="a")
    for route in ROUTES:
        answer = await ask(api, route, token)
        expected = route.permission.cluster and not route.permission.open
        assert (answer.status == 403) == expected, f"{route.method} {route.path}: {answer}"


def test_only_probes_docs_sign_in_and_the_dashboard_need_no_token() -> None:
    shown = {route.path for route in ROUTES if route.permission.open}
    below = {"/healthz", "/readyz", "/openapi.json", "/docs"}
    assert shown == below | {f"/api/v1{path}" for path in below} | {"/ui", "/ui/{file:path}", "/api/v1/sign-in"}


async def test_a_token_is_created_shown_once_and_revoked(api: Api) -> None:
    api.clock.stop()  # Otherwise the rate limit refills between the requests.
    api.guard()
    body = {"scopes": ["submit", "submit"], "tenant": "a", "note": "ci", "requests_per_s": 2}
    api.native.decide = lambda name, fields: {"key_revision": 7}
    made = await api.call("POST", "/tokens", body)
    assert made.status == 201 and made.headers["cache-control"] == "no-store"
    name, token = made.json["id"], made.json["token"]
    assert access.token_id(token) == name and made.json["created_by"] == "admin"
    assert token not in repr(api.native.proposed) and api.native.proposed[0][1]["condition"] == {"absent": True}
    shown = await api.call("GET", f"/tokens/{name}")
    assert shown.json["scopes"] == ["submit"] and "hash" not in shown.json and "token" not in shown.json
    task = {"task_type": "t"}
    statuses = [(await api.call("POST", "/tasks/distributed", task, Authorization=f"Bearer {token}")).status for _ in range(3)]
    assert statuses == [202, 202, 429]
    assert (await api.call("DELETE", f"/tokens/{name}")).status == 200
    api.clock.ahead_s += FRESH_S
    assert (await api.call("POST", "/tasks/distributed", task, Authorization=f"Bearer {token}")).status == 401


async def test_a_rate_limited_response_has_retry_after(api: Api) -> None:
    api.clock.stop()  # Otherwise the rate limit refills between the requests.
    api.guard()
    api.token = api.make_token("read", requests_per_s=1)
    assert (await api.call("GET", "/cluster/status")).status == 200
    answer = await api.call("GET", "/cluster/status")
    assert (answer.status, answer.json["code"], answer.headers["retry-after"]) == (429, "rate_limited", "1")


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({"scopes": []}, "/scopes"), ({"scopes": ["root"]}, "/scopes/0"), ({"scopes": ["read"], "tenants": "a"}, "/tenants"),
        ({"scopes": ["read"], "expires_at": "2020-01-01T00:00:00Z"}, "/expires_at"),
        ({"scopes": ["read"], "requests_per_s": 0}, "/requests_per_s"),
    ],
)  # fmt: skip
async def test_an_invalid_token_definition_is_rejected_with_its_field(api: Api, body: dict[str, Any], field: str) -> None:
    api.guard()
    answer = await api.call("POST", "/tokens", body)
    assert (answer.status, answer.json["field"]) == (422, field)


async def test_a_token_just_created_on_another_node_is_accepted(api: Api) -> None:
    """The node does not know the token yet, so it catches up with the leader before it decides."""
    api.guard()
    token = api.make_token("read")
    tokens, api.tokens = api.tokens, {}
    api.native.hold = True
    asked = asyncio.create_task(api.call("GET", "/settings?consistency=local", Authorization=f"Bearer {token}"))
    await api.native.until(lambda: api.native.reads == 1)
    api.tokens = tokens
    api.native.release()
    assert (await asked).status == 404


async def test_an_expired_token_is_rejected(api: Api) -> None:
    api.guard()
    api.token = api.make_token("read", expires_at="2020-01-01T00:00:00Z")
    assert (await api.call("GET", "/cluster/status")).status == 401


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("GET", f"/tasks/distributed/{ID}?wait_ms=60000", None),
        ("POST", "/agents/a/poll", {"agent_epoch": 3, "wait_ms": 60_000}),
        ("GET", "/watch", None),
        ("GET", "/cluster/raft-log?follow=true", None),
    ],
)
async def test_revoking_a_token_ends_its_long_polls_and_streams(api: Api, method: str, path: str, body: Any) -> None:
    """At the first sweep after the revocation, a long poll returns 401 and a stream ends."""
    api.guard()
    api.native.put_task(ID, 5)
    api.native.agent_epochs["a"] = 3
    api.token = api.make_token("read", "log", "work")
    gate = api.component(AccessControl).authenticator
    assert gate is not None
    reader, writer = await api.open(method, path, body)
    await api.native.until(lambda: any(api.native.watched.values()))
    api.clock.ahead_s += FRESH_S
    gate.sweep()
    assert not reader.at_eof()
    api.revoke(api.token)
    api.clock.ahead_s += FRESH_S
    gate.sweep()
    async with asyncio.timeout(5):
        status, headers = await read_head(reader)
        if "content-length" in headers:
            assert status == 401
        else:
            await reader.readuntil(b"0\r\n\r\n")
    assert not any(api.native.watched.values())
    writer.close()


async def test_a_large_body_with_an_unknown_token_is_rejected(api: Api) -> None:
    api.guard()
    large = {"task_type": "t", "task_data": "x" * 20_000}
    assert (await api.call("POST", "/tasks/distributed", large)).status == 202
    api.token = "b" * 64
    assert (await api.call("POST", "/tasks/distributed", large)).status == 401
    assert (await api.call("POST", "/tasks/distributed", {"task_type": "t"})).status == 401


async def test_tokens_are_ignored_without_access_control(api: Api) -> None:
    api.token = "whatever"
    assert (await api.call("GET", "/cluster/status")).json["access"] == "loopback"


async def test_the_bootstrap_admin_token_must_match_exactly(api: Api) -> None:
    api.guard()
    for wrong in (ADMIN_TOKEN[:-1], ADMIN_TOKEN + "a", access.digest(ADMIN_TOKEN), ""):
        assert (await api.call("GET", "/settings", Authorization=f"Bearer {wrong}")).status == 401
    assert (await api.call("GET", "/settings", Authorization=f"Basic {ADMIN_TOKEN}")).status == 401
    assert (await api.call("GET", "/cluster/status", Authorization=f"bearer {ADMIN_TOKEN}")).status == 200


async def test_operator_actions_are_audited_with_the_token_id(api: Api) -> None:
    """A leadership transfer is audited even though it is not a log command. Submits and reads are not audited."""
    api.guard()
    api.token = api.make_token("operate", "submit", "read")
    name = access.token_id(api.token)
    api.native.put_task(ID, 4)
    calls = [
        ("PUT", "/pauses/p", {"all": True}, "PUT /pauses/{id}", "p", '{"all": true}'),
        ("POST", f"/tasks/{ID}/reschedule", {"priority": 1}, "POST /tasks/{id}/reschedule", ID, ""),
        ("POST", "/cluster/transfer-leader", {"to": "node-1"}, "POST /cluster/transfer-leader", "", '{"to": "node-1"}'),
    ]
    for method, path, body, action, subject, detail in calls:
        assert (await api.call(method, path, body)).status == 200, path
        expected = {"tenant": "", "by": name, "action": action, "subject": subject, "detail": detail}
        command, fields = api.native.proposed[-1]
        expected["commands"] = api.native.groups[-1] - 1
        assert command == "audit" and {"subject": "", "detail": "", **fields} == expected
    assert api.native.groups == [2, 2, 1]
    # A client cannot avoid the audit record by marking its request as forwarded.
    await api.call("POST", "/cluster/transfer-leader", {"to": "node-1"}, taskquorum_forwarded="1")
    assert api.native.groups == [2, 2, 1, 1]
    await api.call("POST", "/tasks/distributed", {"task_type": "t"})
    await api.call("POST", f"/tasks/{ID}/cancel")
    assert [command for command, _ in api.native.proposed[-2:]] == ["submit", "cancel"]
