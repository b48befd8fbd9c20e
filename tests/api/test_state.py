"""Tests key ranges, historical reads, leases and transactions: the commands sent to the node and the resulting responses."""

from typing import Any

import pytest

from .fake import Api
from .fake_native import outcome

TASK = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"


async def test_a_range_query_is_passed_on_and_returns_a_cursor(api: Api) -> None:
    answer = await api.call("GET", "/state?prefix=a/&limit=2&cursor=a/1&revision=5&tenant=t")
    assert (len(answer.json["items"]), answer.json["next_cursor"], answer.json["revision"]) == (1, "a/2!5", 5)
    assert answer.headers["taskquorum-revision"] == "5"
    assert api.native.queries == [{"tenant": "t", "prefix": "a/", "limit": 2, "after": "a/1", "revision": 5, "count": False}]
    assert (await api.call("GET", "/state?prefix=b&cursor=a")).json["field"] == "cursor"
    assert (await api.call("GET", "/state?count=true")).json["count"] == 7


@pytest.mark.parametrize("path", ["/state/a?revision=", "/state?prefix=a&revision="])
async def test_past_revisions_can_be_read_until_they_are_compacted(api: Api, path: str) -> None:
    api.native.stored["default", "a"] = (b'{"key":"a"}', 3)
    assert (await api.call("GET", path + "3")).status == 200
    gone = await api.call("GET", path + "2")
    assert (gone.status, gone.json["code"], gone.json["oldest"]) == (410, "compacted", 3)
    assert (await api.call("GET", path + "10")).status == 422


async def test_leases_are_granted_renewed_revoked_and_attached_to_keys(api: Api) -> None:
    granted = await api.call("POST", "/leases", {"ttl_ms": 5000, "id": "l"})
    assert (granted.status, granted.json) == (201, {"id": "l", "ttl_ms": 5000, "revision": 0})
    assert (await api.call("POST", "/leases", {"ttl_ms": 5000})).json["id"]
    assert (await api.call("POST", "/leases", {"ttl_ms": 99})).json["field"] == "/ttl_ms"
    assert (await api.call("POST", "/leases/l/renew?tenant=t", {})).json == {"id": "l", "revision": 7}
    assert (await api.call("DELETE", "/leases/l")).status == 200
    assert (await api.call("PUT", "/state/a", {"value": 1, "lease": "l"})).status == 200
    assert api.native.proposed[-3:] == [
        ("renew_lease", {"tenant": "t", "id": "l"}),
        ("revoke_lease", {"tenant": "default", "id": "l"}),
        ("put_key", {"tenant": "default", "key": "a", "value": 1, "lease": "l"}),
    ]
    assert ((await api.call("GET", "/leases/l")).status, (await api.call("GET", "/leases/m")).status) == (200, 404)


async def test_a_transaction_is_one_command_and_each_operation_has_a_result(api: Api) -> None:
    results = [
        outcome(key_revision=7, create_revision=7, key_version=1),
        outcome(key_revision=3, create_revision=3, key_version=1, of_transaction=(False, 0, [], b"[1]", "l")),
        outcome(ids=[bytes.fromhex(TASK.replace("-", ""))], names=[""]),
        outcome(epoch=2),
    ]
    api.native.decide = lambda name, fields: {"of_transaction": (True, 0, results, b"", "")}
    body = {
        "if": [
            {"key": "a", "field": "revision", "op": "eq", "value": 0},
            {"task": TASK, "field": "status", "op": "ne", "value": "x"},
        ],
        "then": [
            {"put": {"key": "a", "value": {"x": 1}, "if_revision": 0}},
            {"get": {"key": "b"}},
            {"submit": {"id": TASK, "task_type": "t"}},
            {"cancel": {"id": TASK, "mode": "kill"}},
        ],
        "else": [{"delete": {"key": "a", "if_revision": 4}}],
        "tenant": "t",
    }
    answer = await api.call("POST", "/txn", body, Idempotency_Key="once")
    assert answer.json == {
        "succeeded": True,
        "revision": 7,
        "results": [
            {"key": "a", "revision": 7, "create_revision": 7, "version": 1},
            {"key": "b", "revision": 3, "create_revision": 3, "version": 1, "value": [1], "lease": "l"},
            {"id": TASK, "status": "ready"},
            {"id": TASK, "status": "ready", "epoch": 2},
        ],
    }
    [(name, fields)] = api.native.proposed
    assert (name, fields["tenant"], fields["idempotency_key"]) == ("txn", "t", "once")
    assert fields["conditions"][0] == {"subject": {"key": "a"}, "field": "revision", "comparison": "eq", "value": 0}
    assert fields["then"][0] == {"put_key": {"tenant": "t", "key": "a", "value": {"x": 1}, "condition": {"absent": True}}}
    assert fields["then"][2]["submit"]["tenant"] == "t"
    assert fields["otherwise"] == [{"delete_key": {"tenant": "t", "key": "a", "condition": {"revision": 4}}}]


async def test_a_rejected_operation_is_reported_with_its_index_and_field(api: Api) -> None:
    refused = {"refusal": 8, "field": "/else/1/dependencies/0", "of_transaction": (False, 2, [], b"", "")}
    api.native.decide = lambda name, fields: refused
    task = {"submit": {"task_type": "t", "dependencies": [TASK]}}
    answer = await api.call("POST", "/txn", {"else": [{"get": {"key": "a"}}, task]})
    assert (answer.status, answer.json["code"]) == (422, "unknown_dependency")
    assert (answer.json["index"], answer.json["field"]) == (1, "/else/1/submit/dependencies/0")


async def test_a_tenant_has_at_most_255_bytes_whatever_its_characters(api: Api) -> None:
    tenant = "é" * 128
    for method, path, body, field in [
        ("GET", "/state?tenant=" + "%C3%A9" * 128, None, "tenant"),
        ("POST", "/txn", {"tenant": tenant}, "/tenant"),
        ("POST", "/tasks/distributed", {"task_type": "t", "tenant": tenant}, "/tenant"),
        ("POST", "/tasks/distributed", {"tenant": tenant, "tasks": [{"task_type": "t"}]}, "/tenant"),
    ]:
        answer = await api.call(method, path, body)
        assert (answer.status, answer.json["field"]) == (422, field), path
    assert api.native.proposed == []


async def test_a_submit_belongs_to_the_transactions_tenant(api: Api) -> None:
    await api.call("POST", "/txn", {"tenant": "b", "then": [{"submit": {"task_type": "t"}}]})
    assert api.native.proposed[-1][1]["then"][0]["submit"]["tenant"] == "b"
    other = {"tenant": "b", "then": [{"submit": {"task_type": "t", "tenant": "default"}}]}
    assert (await api.call("POST", "/txn", other)).json["field"] == "/then/0/submit/tenant"


@pytest.mark.parametrize(
    ("body", "status", "field"),
    [
        ({"then": [{}]}, 422, "/then/0"),
        ({"then": [{"get": {"key": "a"}, "delete": {"key": "a"}}]}, 422, "/then/0"),
        ({"then": [{"get": {"key": "a"}}] * 129}, 422, "/then"),
        ({"then": [{"put": {"key": "k" * 513 + "é" * 512, "value": 1}}]}, 422, "/then/0/put/key"),
        ({"then": [{"put": {"key": "é" * 513, "value": 1}}]}, 413, "/then/0/put/key"),
        ({"then": [{"put": {"key": "a", "value": "x" * (1 << 20)}}]}, 413, "/then/0/put/value"),
        ({"then": [{"submit": {"task_type": ""}}]}, 422, "/then/0/submit/task_type"),
        ({"then": [{"submit": {"task_type": "t", "tenant": "other"}}]}, 422, "/then/0/submit/tenant"),
        ({"then": [{"sleep": 1}]}, 422, "/then/0/sleep"),
        ({"if": [{"field": "revision", "op": "eq", "value": 1}]}, 422, "/if/0"),
        ({"if": [{"key": "a", "field": "revision", "op": "is", "value": 1}]}, 422, "/if/0/op"),
    ],
)
async def test_an_invalid_transaction_is_not_proposed(api: Api, body: Any, status: int, field: str) -> None:
    answer = await api.call("POST", "/txn", body)
    assert (answer.status, answer.json["field"]) == (status, field)
    assert api.native.proposed == []
