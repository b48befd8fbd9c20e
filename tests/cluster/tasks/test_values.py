"""Tests that any JSON value is unchanged after passing through a submit, the log, an agent and a result."""

import json
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from taskquorum import Agent, Client
from tests.support.cluster import Cluster

pytestmark = pytest.mark.cluster
SHARED_NODES = 3

texts = st.text(st.characters(exclude_categories=["Cs"]))
values = st.recursive(
    st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.floats(allow_nan=False, allow_infinity=False) | texts,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(texts, inner, max_size=4),
    max_leaves=20,
)


@pytest.mark.slow
def test_any_value_comes_back_the_same(shared: Cluster, serving: Callable[[Agent], AbstractContextManager[None]]) -> None:
    servers = [node.url for node in shared.nodes.values()]
    agent = Agent(servers, slots=64)

    @agent.task("echo")
    def echo(ctx: Any, data: Any) -> Any:
        return data

    with serving(agent), Client(servers) as client:

        @seed(20)
        @settings(max_examples=40, deadline=None)
        @given(st.lists(values, min_size=1, max_size=20))
        def comes_back(sent: list[Any]) -> None:
            body = json.dumps([{"task_type": "echo", "task_data": value} for value in sent]).encode()
            ids = [item["id"] for item in client.submit_raw(body)["items"]]
            for value, task in zip(sent, client.wait_many(ids), strict=True):
                assert repr(client.get(task.id)["task_data"]) == repr(task.result) == repr(value)
            client.kv_put("any", sent)
            assert repr(client.kv_get("any").value) == repr(sent)

        comes_back()
