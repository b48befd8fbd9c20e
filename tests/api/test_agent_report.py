"""What an agent reports, over HTTP: each item is judged alone."""

import json
import logging
import random
from collections.abc import Callable
from typing import Any

import pytest

from taskquorum.common.protocol import PAYLOAD_BYTES_MAX
from taskquorum_server._http import json_parts

from .fake import Answer, Api
from .fake_native import ASSIGNED, READY

ID = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
OTHER = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f507"
THIRD = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f508"


async def report(api: Api, **body: Any) -> Answer:
    api.native.agent_epochs["a"] = 3
    return await api.call("POST", "/agents/a/report", {"agent_epoch": 3, **body})


def names(api: Api) -> list[tuple[str, str]]:
    return [(name, fields["task_id"]) for name, fields in api.native.proposed]


async def test_everything_goes_to_the_log_together(api: Api) -> None:
    api.native.put_task(ID, ASSIGNED, 1)
    api.native.decide = lambda name, fields: {"refusal": 5} if fields["task_id"] == THIRD else {"revision": 12}
    answer = await report(
        api,
        begun=[{"task_id": ID, "epoch": 1}],
        progress=[{"task_id": ID, "epoch": 1, "sequence": 1, "checkpoint": {"at": 1}}],
        results=[
            {"task_id": OTHER, "epoch": 2, "status": "completed", "result": {"x": 1}},
            {"task_id": THIRD, "epoch": 2, "status": "failed", "error": {"code": "c"}},
        ],
    )
    assert names(api) == [("start", ID), ("progress", ID), ("complete", OTHER), ("fail", THIRD)]
    assert api.native.groups == [4] and api.native.beats == [] and api.native.reads == 0
    done, refused = answer.json["results"]
    assert answer.json["begun"] == answer.json["progress"] == [{"task_id": ID, "epoch": 1, "accepted": True}]
    assert done == {"task_id": OTHER, "epoch": 2, "accepted": True}
    assert (refused["accepted"], refused["problem"]["code"]) == (False, "stale_epoch")
    assert answer.headers["taskquorum-revision"] == "12"


GOOD = b'{"task_id":"%b","epoch":1,"checkpoint":{"saved":true}}' % OTHER.encode()


@pytest.mark.parametrize(
    ("bad", "status", "code", "field"),
    [
        (b'"checkpoint":{"n":1e400}', 422, "number_out_of_range", "/progress/0/checkpoint/n"),
        (b'"message":"a\xffb"', 400, "malformed_json", "/progress/0/message"),
        (b'"message":"\\ud800"', 400, "malformed_json", "/progress/0/message"),
        (b'"checkpoint":NaN', 400, "malformed_json", "/progress/0"),
        (b'"checkpoint":{"a":1]', 400, "malformed_json", "/progress/0"),
        (b'"checkpoint":' + b"[" * 65 + b"]" * 65, 400, "too_deep", "/progress/0/checkpoint" + "/0" * 7),
        (b'"checkpoint":"' + b"x" * PAYLOAD_BYTES_MAX + b'"', 413, "payload_too_large", "/progress/0/checkpoint"),
        (b'"progress":2', 422, "invalid", "/progress/0/progress"),
        (b'"percent":2', 422, "unknown_field", "/progress/0/percent"),
    ],
)
async def test_a_bad_item_costs_its_neighbour_nothing(
    api: Api, caplog: pytest.LogCaptureFixture, bad: bytes, status: int, code: str, field: str
) -> None:
    api.native.agent_epochs["a"] = 3
    item = b'{"task_id":"%b","epoch":1,%b}' % (ID.encode(), bad)
    body = b'{"agent_epoch":3,"progress":[%b , %b]}' % (item, GOOD)
    answer = await api.call("POST", "/agents/a/report", body)
    refused, saved = answer.json["progress"]
    assert (refused["accepted"], refused["problem"]["status"], refused["problem"]["code"]) == (False, status, code)
    assert refused["problem"]["field"] == field
    assert saved == {"task_id": OTHER, "epoch": 1, "accepted": True}
    assert [(name, fields["checkpoint"]) for name, fields in api.native.proposed] == [("progress", {"saved": True})]
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


async def test_a_report_without_one_good_item_is_answered(api: Api) -> None:
    answer = await report(api, results=[{"task_id": ID, "epoch": 1, "status": "failed"}, 5])
    missing, unreadable = answer.json["results"]
    assert (missing["task_id"], missing["problem"]["field"]) == (ID, "/results/0/error")
    assert (unreadable["task_id"], unreadable["epoch"], unreadable["problem"]["field"]) == (None, None, "/results/1")
    assert api.native.proposed == []


async def test_a_broken_frame_is_the_whole_reports_fault(api: Api) -> None:
    for body, status, code in (
        (b'{"agent_epoch":3,"results":[]', 400, "malformed_json"),
        (b'{"agent_epoch":-1}', 422, "invalid"),
        (b'{"agent_epoch":3,"steps":[]}', 422, "unknown_field"),
        (b'{"agent_epoch":3,"begun":{}}', 422, "invalid"),
        (b'{"begun":[]}', 422, "missing_field"),
    ):
        answer = await api.call("POST", "/agents/a/report", body)
        assert (answer.status, answer.json["code"]) == (status, code), body


async def test_only_the_newest_registration_reports(api: Api) -> None:
    for agent_epoch in (0, 3):
        unknown = await api.call("POST", "/agents/a/report", {"agent_epoch": agent_epoch})
        assert (unknown.status, unknown.json["code"]) == (404, "unknown_agent")
    api.native.agent_epochs["a"] = 4
    stale = await api.call("POST", "/agents/a/report", {"agent_epoch": 3})
    assert (stale.status, stale.json["code"]) == (409, "stale_agent")


async def test_what_was_fetched_ahead_follows_the_result_that_made_room(api: Api) -> None:
    api.native.put_task(ID, ASSIGNED, 1)
    api.native.put_task(OTHER, READY, 4)
    begun = [{"task_id": OTHER, "epoch": 5}, {"task_id": ID, "epoch": 1}]
    progress = [{"task_id": OTHER, "epoch": 5, "sequence": 1, "checkpoint": 2}]
    first = {"task_id": ID, "epoch": 1, "status": "completed"}
    answer = await report(api, begun=begun, progress=progress, results=[first])
    assert names(api) == [("start", ID), ("complete", ID), ("start", OTHER), ("progress", OTHER)]
    assert [item["task_id"] for item in answer.json["begun"]] == [OTHER, ID]
    api.native.proposed.clear()
    await report(api, begun=begun, progress=progress, results=[first, {**first, "task_id": OTHER, "epoch": 5}])
    assert names(api)[-3:] == [("start", OTHER), ("progress", OTHER), ("complete", OTHER)]


async def test_bids_go_together_and_are_read_apart(api: Api) -> None:
    answer = await report(api, bids=[{"task_id": ID, "round": 1, "p90_ms": 5}, {"task_id": OTHER, "round": 1}])
    [(name, fields)] = api.native.proposed
    assert (name, [bid["task_id"] for bid in fields["bids"]]) == ("place_bids", [ID])
    assert [(item["accepted"], item.get("problem", {}).get("field")) for item in answer.json["bids"]] == [
        (True, None),
        (False, "/bids/1/p90_ms"),
    ]


async def test_an_agent_of_one_tenant_reports_its_own_alone(api: Api) -> None:
    """The token is of tenant t: another's task is as unknown to it as one that never was, and its neighbour counts."""
    api.guard()
    api.native.agent_labels["a"] = {"taskquorum.tenant": "t"}
    api.native.owners = {bytes.fromhex(ID.replace("-", "")): "t"}
    api.token = api.make_token("work", tenant="t")
    answer = await report(api, begun=[{"task_id": OTHER, "epoch": 1}, {"task_id": ID, "epoch": 1}])
    assert [(item["accepted"], item.get("problem", {}).get("code")) for item in answer.json["begun"]] == [
        (False, "not_found"),
        (True, None),
    ]
    assert names(api) == [("start", ID)]


def test_json_is_parted_without_being_read() -> None:
    """Brackets and commas in strings belong to them; a part may be no JSON at all."""
    for text, parts in (
        (b' [1, "a,]\\"" ,{"b":[2,3]}, NaN] ', [b"1", b'"a,]\\""', b'{"b":[2,3]}', b"NaN"]),
        (b'{"a": [1], "b":{"c":2}}', [b'"a": [1]', b'"b":{"c":2}']),
        (b"[]", []),
        (b"{ }", []),
        (b"[1,]", [b"1", b""]),
        *((broken, None) for broken in (b"[1", b"1", b"", b'["]', b'["a\\"]', b"[1]]", b"[[1]", b"[1}")),
    ):
        found = json_parts(text)
        assert (found if found is None else [part.strip() for part in found]) == parts, text


@pytest.mark.parametrize("seed", range(20))
def test_parts_are_what_a_decoder_finds(seed: int) -> None:
    random_ = random.Random(seed)

    def value(depth: int) -> Any:
        kinds: list[Callable[[], Any]] = [
            lambda: random_.randint(-5, 5),
            lambda: "".join(random_.choices('a",[]{}:\\\n', k=4)),
            lambda: None,
        ]
        if depth:
            kinds += [
                lambda: [value(depth - 1) for _ in range(random_.randint(0, 4))],
                lambda: {str(n): value(depth - 1) for n in range(random_.randint(0, 4))},
            ]
        return random_.choice(kinds)()

    made = [value(4) for _ in range(10)]
    parts = json_parts(json.dumps(made, indent=random_.choice([None, 2])).encode())
    assert parts is not None and [json.loads(part) for part in parts] == made
