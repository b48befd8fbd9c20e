"""Tests the agent endpoints: registration, heartbeats and polls."""

import asyncio
import json
import logging
from typing import Any

import pytest

from taskquorum.common.protocol import PAYLOAD_BYTES_MAX

from .fake import Answer, Api
from .fake_native import ASSIGNED, READY

ID = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
OTHER = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f507"
WORK = json.dumps([{"task_id": ID, "epoch": 1}]).encode()


def poll(api: Api, **body: Any) -> asyncio.Task[Answer]:
    return asyncio.create_task(api.call("POST", "/agents/a/poll", {"agent_epoch": 3, **body}))


async def watched(api: Api) -> None:
    """Waits until the server is holding a long poll for agent `a`."""
    await api.native.until(lambda: api.native.watched.get("a"))


async def test_registration_returns_the_lease_and_heartbeat_interval(api: Api) -> None:
    api.native.decide = lambda name, fields: {"agent_epoch": 3}
    body = {"id": "a", "capabilities": {"nlp": 0.8}, "resources": {"slots": 4}, "task_types": ["b", "a", "b"]}
    first = await api.call("POST", "/agents", body)
    assert (first.status, first.json) == (
        201,
        {
            "agent_id": "a",
            "agent_epoch": 3,
            "lease_ms": 4000,
            "heartbeat_ms": 500,
            "revision": 7,
            "stream": True,
            "machine_version": 14,
        },
    )
    fields = api.native.proposed[0][1]
    assert (fields["capabilities"], fields["task_types"], fields["node_id"]) == ({"nlp": 8000}, ["a", "b"], "node-1")
    api.native.agent_epochs["a"] = 3
    assert (await api.call("POST", "/agents", body)).status == 200
    unnamed = await api.call("POST", "/agents", {})
    assert unnamed.status == 201 and unnamed.json["agent_id"].startswith("agent-")


@pytest.mark.parametrize(("cores", "status"), [(58, 201), (59, 422)])
async def test_an_agent_with_too_many_devices_is_refused(api, cores, status):
    api.native.decide = lambda name, fields: {"agent_epoch": 3}
    resources = {"core": cores, "core/device": 1, "gpu_milli": 4000, "gpu_milli/device": 1000}
    answer = await api.call("POST", "/agents", {"id": "a", "resources": resources})
    assert answer.status == status and ("at most 62 devices" in str(answer.json)) == (status == 422)


async def test_a_poll_without_work_waits_and_is_woken(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    waiting = poll(api, wait_ms=30_000, poll_seq=1, load={"cpu": 0.5})
    await watched(api)
    assert api.native.beats == [["a", 3, [5000, 0, 0]]] or api.native.beats == [("a", 3, (5000, 0, 0))]
    api.native.work = (WORK, b"[]")
    api.native.tell((4, "a", True, None))
    answer = await waiting
    shown = answer.json
    assert [given["task_id"] for given in shown.pop("assignments")] == [ID]
    assert shown == {"commands": [], "results": [], "lease_ms": 4000}
    assert api.native.watched["a"] == 0


async def test_a_poll_returns_empty_after_its_timeout(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    answer = await poll(api, wait_ms=1)
    assert answer.json == {"assignments": [], "commands": [], "results": [], "lease_ms": 4000}


async def test_a_poll_with_results_returns_as_soon_as_they_are_applied(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    api.native.decide = lambda name, fields: {"refusal": 5} if name == "fail" else {"revision": 12}
    results = [
        {"task_id": ID, "epoch": 1, "status": "completed", "result": {"x": 1}},
        {"task_id": OTHER, "epoch": 2, "status": "failed", "error": {"code": "c", "retryable": False}},
    ]
    held = [{"task_id": ID, "epoch": 1}]
    answer = await poll(api, wait_ms=30_000, results=results, held=held)
    done, refused = answer.json["results"]
    assert done == {"task_id": ID, "epoch": 1, "accepted": True}
    assert (refused["accepted"], refused["problem"]["code"]) == (False, "stale_epoch")
    assert [name for name, _ in api.native.proposed] == ["complete", "fail"]
    assert api.native.groups == [2]
    assert api.native.held_seen[-1] == []  # An attempt is no longer held once its result is delivered.
    assert answer.headers["taskquorum-revision"] == "12"


async def test_a_held_attempt_is_started_only_once(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    api.native.put_task(ID, ASSIGNED, 1)
    held = [{"task_id": ID, "epoch": 1}]
    await poll(api, held=held)
    await poll(api, held=held)
    assert api.native.proposed == [("start", {"task_id": ID, "epoch": 1, "agent_id": "a"})]
    api.native.put_task(ID, ASSIGNED, 2)
    await poll(api, held=[{"task_id": ID, "epoch": 2}])
    assert api.native.proposed[-1][1]["epoch"] == 2


async def test_a_newer_poll_ends_the_previous_poll(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    old = poll(api, wait_ms=30_000, poll_seq=1)
    await watched(api)
    new = poll(api, wait_ms=30_000, poll_seq=2)
    assert (await old).json["assignments"] == []
    overtaken = await poll(api, wait_ms=30_000, poll_seq=1)
    assert overtaken.json["assignments"] == []
    assert not new.done()
    api.native.work = (WORK, b"[]")
    api.native.tell((4, "a", True, None))
    assert (await new).json["assignments"]


async def test_polls_in_quick_succession_share_a_heartbeat(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    first = await poll(api)
    second = await poll(api)
    assert len(api.native.beats) == 1
    assert 0 < second.json["lease_ms"] < first.json["lease_ms"]


async def test_polls_from_unknown_and_stale_agents_are_rejected(api: Api) -> None:
    unknown = await poll(api)
    assert (unknown.status, unknown.json["code"]) == (404, "unknown_agent")
    api.native.agent_epochs["a"] = 4
    stale = await poll(api)
    assert (stale.status, stale.json["code"], stale.json["holder"]) == (409, "stale_agent", {"agent_epoch": 4})
    api.native.agent_epochs["a"] = 3
    api.native.beat_answer = (0, 0, True, False)
    assert (await poll(api, wait_ms=30_000)).status == 409
    api.native.beat_answer = (0, 0, False, True)
    assert (await poll(api, wait_ms=30_000)).status == 404


async def test_polls_end_when_there_is_no_leader(api: Api) -> None:
    """After one election timeout without a leader, the waiting poll returns 503 and new polls are rejected immediately."""
    api.native.agent_epochs["a"] = 3
    waiting = poll(api, wait_ms=30_000)
    await watched(api)
    api.native.tell((7, None, 1, False))
    answer = await waiting
    assert (answer.status, answer.json["code"]) == (503, "no_leader")
    assert (await poll(api, wait_ms=30_000)).status == 503
    api.native.tell((7, "node-2", 2, False))
    assert (await poll(api)).status == 200


async def test_an_invalid_poll_is_rejected_with_its_field(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    for body, code, field in (
        ({"results": [{"task_id": ID, "epoch": 1, "status": "failed"}]}, "missing_field", "/results/0/error"),
        ({"results": [{"task_id": "x", "epoch": 1, "status": "failed"}]}, "invalid", "/results/0/task_id"),
        ({"progress": [{"task_id": ID, "epoch": 1, "progress": 2}]}, "invalid", "/progress/0/progress"),
        ({"held": [{"task_id": ID}]}, "missing_field", "/held/0/epoch"),
        ({"bids": [1]}, "invalid", "/bids/0"),
        ({"wait_ms": 60_001}, "invalid", "/wait_ms"),
    ):
        answer = await poll(api, **body)
        assert (answer.status, answer.json["code"], answer.json["field"]) == (422, code, field)
    assert api.native.proposed == []


async def test_a_heartbeat_returns_the_attempts_that_are_still_valid(api: Api) -> None:
    api.native.work = (b"[]", json.dumps([{"kind": "revoke", "task_id": ID, "epoch": 1, "reason": "lost"}]).encode())
    held = [{"task_id": ID, "epoch": 1}, {"task_id": OTHER, "epoch": 2}]
    answer = await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3, "held": held})
    assert answer.json["held"] == [{"task_id": OTHER, "epoch": 2}]
    assert answer.json["commands"][0]["kind"] == "revoke"
    assert answer.json["lease_ms"] == 4000


async def test_a_heartbeat_returns_503_if_the_lease_was_not_extended(api: Api) -> None:
    api.native.beat_answer = (0, 0, False, False)
    assert (await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3})).status == 503


async def test_agents_can_be_read_listed_drained_removed_and_reset(api: Api) -> None:
    api.native.agent_epochs["a"] = 3
    assert (await api.call("GET", "/agents/a")).json.items() >= {"agent_id": "a", "learned": None}.items()
    assert (await api.call("GET", "/agents/b")).status == 404
    assert (await api.call("GET", "/agents?status=up&limit=1")).json["next_cursor"] == "next"
    for method, path, command, status in (
        ("POST", "/agents/a/drain", ("drain_agent", {"agent_id": "a", "drain": True}), "draining"),
        ("DELETE", "/agents/a/drain", ("drain_agent", {"agent_id": "a"}), "up"),
        ("DELETE", "/agents/a%2Fb", ("leave_agent", {"agent_id": "a/b"}), "left"),
        ("POST", "/agents/a/reset", ("reset_agent", {"agent_id": "a"}), None),
    ):
        answer = await api.call(method, path)
        assert (answer.status, answer.json.get("status")) == (200, status)
        assert api.native.proposed[-1] == command


async def test_a_prefetched_task_starts_after_the_result_that_frees_its_slot(api: Api) -> None:
    """Listing a task under `ahead` does not start it.

    Once the agent lists the task under `held`, each poll proposes the start until the state shows the new attempt.
    """
    api.native.agent_epochs["a"] = 3
    api.native.put_task(OTHER, READY, 4)
    following = {"task_id": OTHER, "epoch": 5}
    await poll(api, ahead=[following], held=[])
    assert api.native.proposed == [] and api.native.held_seen[-1] == [[OTHER, 5]]
    results = [{"task_id": ID, "epoch": 1, "status": "completed", "result": 1}]
    answer = await poll(api, results=results, held=[{"task_id": ID, "epoch": 1}, following])
    assert [name for name, _ in api.native.proposed] == ["complete", "start"]
    assert [item["accepted"] for item in answer.json["results"]] == [True]
    api.native.put_task(OTHER, ASSIGNED, 5)
    for _ in range(2):
        await poll(api, held=[following])
    assert [name for name, _ in api.native.proposed] == ["complete", "start", "start"]


async def test_an_agent_declares_prefetch_support_when_it_registers(api: Api) -> None:
    await api.call("POST", "/agents", {"id": "a", "prefetch": 1})
    await api.call("POST", "/agents", {"id": "b"})
    assert [fields.get("prefetch") for _, fields in api.native.proposed] == [1, None]
    refused = await api.call("POST", "/agents", {"id": "a", "prefetch": 2})
    assert (refused.status, refused.json["field"]) == (422, "/prefetch")


async def test_a_rejected_poll_does_not_stay_registered_as_waiting(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    """A poll is rejected for an oversized result. Neither the next poll nor the shutdown may try to end it again."""
    api.native.agent_epochs["a"] = 3
    large = {"task_id": ID, "epoch": 1, "status": "completed", "result": "x" * PAYLOAD_BYTES_MAX}
    refused = await poll(api, poll_seq=1, results=[large])
    assert (refused.status, refused.json["field"]) == (413, "/results/0/result")
    assert (await poll(api, poll_seq=2)).status == 200
    api.assembly.stop()
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


async def test_repeated_registrations_of_one_id_are_rate_limited(api: Api) -> None:
    """Two agents that share an id and send no `process` would otherwise replace each other's registration in a tight loop."""
    statuses = [(await api.call("POST", "/agents", {"id": "a"})).status for _ in range(3)]
    assert statuses == [201, 201, 201]
    refused = await api.call("POST", "/agents", {"id": "a"})
    assert (refused.status, refused.json["code"]) == (429, "too_many_registrations")
    assert 1 <= int(refused.headers["retry-after"]) <= 10
    assert (await api.call("POST", "/agents", {"id": "b"})).status == 201
    named = {"id": "a", "process": "1" * 32, "request": "2" * 32}
    assert (await api.call("POST", "/agents", named)).status == 201
