"""Tests that streams and responses share equal bytes, and that the shared bytes are limited and released."""

from typing import cast

from taskquorum_server._http import Stream
from taskquorum_server.http.shared_bytes import RecentBodies, SharedMessages
from taskquorum_server.http.stream_writer import SLICE_BYTES, StreamWriter

SIZE = 10 * SLICE_BYTES


class SlowClient:
    """A stream whose buffer is full after every write."""

    def __init__(self, shared: SharedMessages, tenant: str = "a") -> None:
        self.writable, self.received = True, b""
        self.writer = StreamWriter(cast(Stream, self), shared, tenant)

    def send(self, piece: bytes) -> None:
        self.writable, self.received = False, self.received + piece

    def read_all(self) -> bytes:
        for _ in range(100):
            self.writable = True
            self.writer.flush()
        return self.received


def large(letter: bytes) -> bytes:
    return letter * SIZE


def test_equal_messages_are_held_once_until_the_last_client_has_read_or_left() -> None:
    shared = SharedMessages()
    first, second = SlowClient(shared), SlowClient(shared)
    first.writer.send([b"before", b"", large(b"x")])
    second.writer.send([large(b"x")])
    assert shared.size == SIZE and len(first.received) == SLICE_BYTES
    first.writer.send([b"after"])
    assert first.read_all() == b"before" + large(b"x") + b"after" and shared.size == SIZE
    second.writer.drop()
    assert shared.size == 0


def test_a_tenant_over_its_share_passes_new_messages_to_the_connection() -> None:
    shared = SharedMessages(2 * SIZE)
    first, same, different, other_tenant = (SlowClient(shared, tenant) for tenant in "aaab")
    for client, letter in ((first, b"x"), (same, b"x"), (different, b"y"), (other_tenant, b"z")):
        client.writer.send([large(letter)])
    assert different.received == large(b"y") and shared.size == 2 * SIZE
    assert [len(client.received) for client in (first, same, other_tenant)] == [SLICE_BYTES] * 3
    first.writer.send([large(b"w")])
    assert first.received == large(b"x") + large(b"w") and first.writer.is_empty


def test_only_equal_bodies_of_one_tenant_are_shared() -> None:
    bodies, body = RecentBodies(2 * SIZE), large(b"x")
    assert bodies.shared("a", body) is body and bodies.shared("a", large(b"x")) is body
    assert bodies.shared("b", large(b"x")) is not body
    similar = body[:1000] + b"y" + body[1001:]
    assert bodies.shared("a", similar) is similar
    bodies.shared("a", large(b"z"))
    assert bodies.size == 2 * SIZE
