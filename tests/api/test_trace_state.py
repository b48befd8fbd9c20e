"""Tests that the `tracestate` header of a submit reaches the agent."""

import json

from taskquorum.common.ids import uuid_bytes
from taskquorum_server.http.tracing import Tracing

from .fake import Api
from .test_tracing import CALLER, TASK, spans, stored  # noqa: F401 — `spans` is a fixture.


async def test_tracestate_follows_the_task_and_is_cut_between_entries(api: Api, spans: object) -> None:  # noqa: F811
    state = f"first=1,second={'x' * 250}"
    await api.call("POST", "/tasks/distributed", {"id": TASK, "task_type": "t"}, traceparent=CALLER, tracestate=state)
    api.native.shown[uuid_bytes(TASK)] = stored(api.native.proposed[-1][1]["tasks"][0]["labels"])
    assignments = api.component(Tracing).trace_assignments(json.dumps([{"task_id": TASK, "epoch": 1}]).encode(), api.native)
    assert json.loads(assignments)[0]["tracestate"] == "first=1"


async def test_the_last_of_several_trace_contexts_is_used(api: Api, spans: object) -> None:  # noqa: F811
    both = f"00-{'1' * 32}-{'2' * 16}-01, {CALLER}"
    await api.call("POST", "/tasks/distributed", {"task_type": "t"}, traceparent=both, tracestate="a=1,b=2, a=3,b=2")
    labels = api.native.proposed[-1][1]["tasks"][0]["labels"]
    assert labels["traceparent"].startswith(CALLER[:36])
    assert labels["tracestate"] == "a=3,b=2"
