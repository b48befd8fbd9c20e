"""Tests that a synchronous watch starts at its call, and raises errors only when it is iterated."""

import socket
import time
import uuid
from collections.abc import Iterator

import pytest

from taskquorum import Client, ServerUnreachableError
from taskquorum.errors import ProblemError


@pytest.fixture(params=["refusing", "silent"])
def dead_url(request: pytest.FixtureRequest) -> Iterator[str]:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        if request.param == "silent":
            server.listen()
        yield f"http://127.0.0.1:{server.getsockname()[1]}"


def test_a_watch_starts_at_its_call_if_any_node_responds(url: str, dead_url: str) -> None:
    key = uuid.uuid4().hex
    with Client(url) as writer, Client([dead_url, url]) as client:
        writer.kv_put(key, "before")
        events = client.watch(kinds=["kv"], prefix=key)
        writer.kv_put(key, "first")
        writer.kv_put(key, "second")
        assert [next(events).object["value"] for _ in range(2)] == ["first", "second"]


def test_the_call_returns_soon_if_no_node_responds(dead_url: str) -> None:
    with Client(dead_url, timeout_s=60) as client:
        began = time.monotonic()
        client.watch()
        assert time.monotonic() - began < 8


@pytest.mark.parametrize("dead_url", ["refusing"], indirect=True)
def test_an_unreachable_cluster_is_reported_by_the_iteration(dead_url: str) -> None:
    with Client(dead_url, timeout_s=0.1) as client:
        events = client.watch()
        with pytest.raises(ServerUnreachableError):
            next(events)
    assert list(client.watch()) == []


def test_an_invalid_filter_is_reported_by_the_iteration(url: str) -> None:
    with Client(url) as client:
        events = client.watch(kinds=["nonsense"])
        with pytest.raises(ProblemError, match="kinds"):
            next(events)
