"""Tests `explain` over HTTP. Any node can explain the replicated state, but only the leader has the scheduler's details."""

import json
from typing import Any

import pytest

from taskquorum.common.explanation import phrase
from taskquorum.common.ids import uuid_bytes

from .fake import Api, serve_api

ID = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"


def placement(status: str, **more: Any) -> dict[str, Any]:
    """Builds a placement in the format that `Native.task_placement` returns."""
    return {
        "id": ID, "task_type": "t", "status": status, "tenant": "default", "priority": 0, "epoch": 1,
        "requirements": {"capabilities": {}, "resources": {"slots": 1}, "labels": {}}, "excluded_agents": [],
        "delayed_until": None, "dependencies_open": 0, "dependencies": [], "agent_id": None, "instead_of": None,
        "fetched_ahead_by": None,
        "score_terms": [], "pause": None, "held_back": None, "waits_for": None, **more,
    }  # fmt: skip


def put(api: Api, told: dict[str, Any]) -> None:
    api.native.placements[uuid_bytes(ID)] = json.dumps(told).encode()


async def explained(api: Api, query: str = "") -> dict[str, Any]:
    answer = await api.call("GET", f"/tasks/{ID}/explain{query}")
    assert answer.status == 200, answer
    return dict(answer.json)


async def test_a_finished_task_shows_the_chosen_agent_and_the_runner_up(api: Api) -> None:
    terms = [9000, 5000, 10000, 5000, 5000, 10000, 7000, 5000, 10000, 5000, 5000, 10000]
    put(api, placement("completed", agent_id="a", instead_of="b", score_terms=terms))
    told = await explained(api)
    assert (told["why"], told["candidates"]) == ("it has completed", None)
    decision = told["decision"]
    assert (decision["agent_id"], decision["terms"]["match"]) == ("a", 0.9)
    assert (decision["instead_of"]["agent_id"], decision["instead_of"]["terms"]["match"]) == ("b", 0.7)


@pytest.mark.parametrize(("match", "load", "has_note"), [(9000, 1000, False), (1000, 9000, True), (5000, 5000, False)])
async def test_a_runner_up_with_the_higher_score_gets_a_note(api: Api, match: int, load: int, has_note: bool) -> None:
    weights = {"match": match, "success": 0, "load": load, "fit": 0, "data": 0, "spread": 0}
    assert (await api.call("PUT", "/settings", {"weights": weights})).status == 200
    put(api, placement("completed", agent_id="a", instead_of="b", score_terms=[9000, 0, 7000, 0, 0, 0, 7000, 0, 9000, 0, 0, 0]))
    decision = (await explained(api))["decision"]
    assert ("has the lower score, but it is clearly faster" in decision.get("note", "")) is has_note


async def test_a_directly_assigned_task_explains_why_it_has_no_scores(api: Api) -> None:
    put(api, placement("completed", agent_id="a"))
    told = await explained(api)
    way = "it was assigned directly to a, which had a free slot, and no other agent is better suited to such tasks"
    assert told["why"] == f"it has completed; {way}"
    assert told["decision"] == {"agent_id": "a", "terms": {}, "instead_of": None}


async def test_a_local_read_explains_a_task_without_the_leader(api: Api) -> None:
    """With the leader unreachable, the request returns 503. A local read still explains the task from this node's state."""
    open_ones = [{"task_id": ID, "name": "first", "status": "running"}]
    put(api, placement("blocked", dependencies_open=1, dependencies=open_ones))
    api.native.tell((7, "node-2", 2, False))
    await api.native.heard()
    answer = await api.call("GET", f"/tasks/{ID}/explain")
    assert (answer.status, answer.json["code"]) == (503, "no_leader")
    told = await explained(api, "?consistency=local")
    assert told["why"] == "it waits for first (running)"
    assert told["agents"] is None
    put(api, placement("blocked", dependencies_open=0, dependencies=[]))
    assert (await explained(api, "?consistency=local"))["why"].startswith("its dependencies have finished")


async def test_the_agent_that_prefetched_the_task_is_named(api: Api) -> None:
    put(api, placement("ready", fetched_ahead_by="a"))
    api.native.tell((7, "node-2", 2, False))
    await api.native.heard()
    assert (await explained(api, "?consistency=local"))["why"].startswith("a has prefetched it")


async def test_a_pause_is_named(api: Api) -> None:
    put(api, placement("ready", pause={"id": "night", "task_type": "t"}))
    api.native.tell((7, "node-2", 2, False))
    await api.native.heard()
    told = await explained(api, "?consistency=local")
    assert told["why"] == "it is held back: the pause 'night' applies to it"


async def test_an_insufficient_budget_is_named(api: Api) -> None:
    put(api, placement("ready", held_back={"constraint": "budget", "name": "b1", "unit": "tokens", "needs": 2000, "has": 400}))
    api.native.tell((7, "node-2", 2, False))
    await api.native.heard()
    told = await explained(api, "?consistency=local")
    assert told["why"] == "it is held back: waits for budget b1: 400 tokens left, 2,000 needed"


@pytest.mark.parametrize(
    ("name", "detail"), [(ID, "agents are bidding for it"), ("a7", "it was awarded to a7, which has no free slot yet")]
)
async def test_the_progress_of_a_negotiation_is_explained(api: Api, name: str, detail: str) -> None:
    put(api, placement("ready", held_back={"constraint": "negotiation", "name": name}))
    api.native.tell((7, "node-2", 2, False))
    await api.native.heard()
    told = await explained(api, "?consistency=local")
    assert told["why"] == f"it is held back: {detail}"


@pytest.mark.parametrize(("kept", "more"), [("", ""), ("a7", "; a7 gets no new tasks until it is idle")])
async def test_a_task_that_must_run_alone_explains_why_it_waits(api: Api, kept: str, more: str) -> None:
    put(api, placement("ready", held_back={"constraint": "isolation", "name": kept}))
    api.native.tell((7, "node-2", 2, False))
    await api.native.heard()
    told = await explained(api, "?consistency=local")
    why = "it must run alone, because agents were lost while running it, and no agent is idle"
    assert told["why"] == f"it is held back: {why}{more}"


def test_the_reason_why_an_agent_is_not_up_is_included() -> None:
    lack = {"constraint": "status", "name": None, "needs": "up"}
    assert phrase(lack) == "not up"
    assert phrase({**lack, "has": "it has lost too many leases, and rests"}) == "not up (it has lost too many leases, and rests)"


async def test_the_task_that_holds_a_conflicting_claim_is_named(api: Api) -> None:
    detail = f"waits for task {ID}, which writes doc:42"
    put(api, placement("ready", waits_for={"constraint": "claim", "name": "doc:42", "detail": detail, "task_id": ID}))
    api.native.tell((7, "node-2", 2, False))
    await api.native.heard()
    told = await explained(api, "?consistency=local")
    assert told["why"] == f"it is held back: {detail}"


async def test_a_follower_forwards_the_request_to_the_leader(api: Api) -> None:
    """The follower node-1 forwards the request to node-2, which responds without forwarding it again."""
    put(api, placement("delayed", delayed_until="2030-01-01T00:00:00Z"))
    async with serve_api() as leader:
        put(leader, placement("ready"))
        nodes = [{"node_id": "node-2", "http_address": f"127.0.0.1:{leader.port}"}]
        api.native.view["nodes"] = nodes
        api.native.tell((7, "node-2", 2, False))
        await api.native.heard()
        # The leader's scheduler has not started yet, so the leader responds with `starting`.
        answer = await api.call("GET", f"/tasks/{ID}/explain")
        assert (answer.status, answer.json["code"]) == (503, "starting")
        put(leader, placement("parked"))
        answer = await api.call("GET", f"/tasks/{ID}/explain?agents=3")
        assert (answer.status, answer.json["status"]) == (200, "parked")
        assert answer.headers["taskquorum-revision"] == "9"
