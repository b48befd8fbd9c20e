"""Compares the HTTP parser with h11. Both must parse a request the same way, and `_http` must reject whatever h11 rejects.

The tests generate valid requests, split them at random positions, and in some cases corrupt a few bytes. `_http` may be stricter
than h11 (see `SMUGGLED` in `test_http.py`), but never more lenient. If a proxy and a server disagree about where a request ends,
an attacker can smuggle a request past the proxy.
"""

import json
import re
from typing import Any

import h11
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from taskquorum_server._http import Limits, Request, Server

BODY_MAX = 1 << 16
TOKEN = st.text("abcXYZ019-_.!", min_size=1, max_size=8)
# Random header names exclude the headers that affect framing. The generator adds those explicitly.
NAMES = TOKEN.filter(lambda name: name.lower() not in ("host", "te", "connection", "upgrade", "expect"))
VALUE = st.text(st.characters(min_codepoint=0x21, max_codepoint=0x7E), max_size=12)
PATH = st.text("abz09/%-._~!$&'()*+,;=:@", max_size=16).map(lambda rest: "/" + rest)
QUERY = st.none() | st.text("abz09/%-._~!$&'()*+,;=:@?", max_size=12)


@st.composite
def requests(draw: st.DrawFn) -> bytes:
    """Generates one or two consecutive valid requests."""
    return b"".join(draw(request()) for _ in range(draw(st.integers(1, 2))))


@st.composite
def request(draw: st.DrawFn) -> bytes:
    """Generates a valid request with no body, a Content-Length body or a chunked body."""
    query = draw(QUERY)
    target = draw(PATH) + (f"?{query}" if query is not None else "")
    headers = [("Host", "x"), *draw(st.lists(st.tuples(NAMES, VALUE), max_size=3, unique_by=lambda pair: pair[0].lower()))]
    body = draw(st.binary(max_size=40))
    framing = draw(st.sampled_from(["none", "length", "chunked"]))
    if framing == "length":
        headers.append(("Content-Length", str(len(body))))
        sent = body
    elif framing == "chunked":
        headers.append(("Transfer-Encoding", "chunked"))
        sent = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in draw(pieces(body)) if piece) + b"0\r\n\r\n"
    else:
        sent = b""
    method = draw(st.sampled_from(["GET", "POST", "PUT", "DELETE"]))
    lines = "".join(f"{name}: {value}\r\n" for name, value in draw(st.permutations(headers)))
    return f"{method} {target} HTTP/1.1\r\n{lines}\r\n".encode() + sent


@st.composite
def pieces(draw: st.DrawFn, whole: bytes) -> list[bytes]:
    """Splits the bytes at random positions."""
    cuts = sorted(draw(st.lists(st.integers(0, len(whole)), max_size=4)))
    return [whole[low:high] for low, high in zip([0, *cuts], [*cuts, len(whole)], strict=True)]


@st.composite
def damaged(draw: st.DrawFn) -> bytes:
    """Generates requests with a few bytes inserted, removed or changed."""
    raw = bytearray(draw(requests()))
    alphabet = st.sampled_from(list(b"\r\n\t :;,?#0123456789aAfF+-\x00\x7f\x80\xff"))
    for _ in range(draw(st.integers(1, 3))):
        at = draw(st.integers(0, len(raw) - 1))
        kind = draw(st.sampled_from(["put in", "leave out", "change"]))
        raw[at : at + (kind != "put in")] = b"" if kind == "leave out" else bytes([draw(alphabet)])
        if not raw:
            return b""
    return bytes(raw)


class Transport:
    """A fake transport that records the bytes that the server writes."""

    def __init__(self) -> None:
        self.closed = False
        self.written = b""

    def write(self, piece: bytes) -> None:
        self.written += piece

    def close(self) -> None:
        self.closed = True

    abort = close

    def is_closing(self) -> bool:
        return self.closed

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def write_eof(self) -> None: ...

    def can_write_eof(self) -> bool:
        return True

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return default


Read = tuple[str, str, str, bytes]
"""The method, path, query and body of a parsed request."""


def ours(parts: list[bytes]) -> tuple[list[Read], bool]:
    """Returns the requests that `_http` dispatches, and whether it rejected any input."""
    read: list[Read] = []
    refused: list[int] = []

    def dispatch(taken: Request) -> None:
        read.append((taken.method, taken.path, taken.query, taken.body))
        taken.answer(200, b"{}")

    def refuse(status: int, code: str, detail: str) -> bytes:
        refused.append(status)
        return json.dumps({"code": code, "detail": detail}).encode()

    server = Server(lambda taken: BODY_MAX, dispatch, refuse, lambda: 0.0, Limits())
    protocol = server.protocol()
    protocol.connection_made(Transport())  # type: ignore[arg-type]
    for part in parts:
        if part:
            protocol.data_received(part)  # type: ignore[attr-defined]
    return read, bool(refused)


def theirs(raw: bytes) -> tuple[list[Read], bool]:
    """Returns the requests that h11 parses, and whether it rejected any input.

    RFC 9112 allows a server to skip empty lines before a request (§2.2) and to treat several spaces in the request line as one
    (§3). `_http` does both and h11 does neither, so the input is normalised first.
    """
    read: list[Read] = []
    left = raw.lstrip(b"\r\n")
    while left:
        connection = h11.Connection(h11.SERVER)
        first, *rest = left.split(b"\r\n", 1)
        connection.receive_data(b"\r\n".join([re.sub(b" +", b" ", first), *rest]))
        body = b""
        try:
            while not isinstance(event := connection.next_event(), h11.EndOfMessage):
                if isinstance(event, h11.Request):
                    method, target = event.method.decode(), event.target.decode("latin-1")
                elif isinstance(event, h11.Data):
                    body += bytes(event.data)
                else:
                    return read, False
        except h11.RemoteProtocolError:
            return read, True
        path, _, query = target.partition("?")
        read.append((method, path, query, body))
        if connection.their_state is not h11.DONE:
            return read, False
        left = connection.trailing_data[0].lstrip(b"\r\n")
    return read, False


@settings(max_examples=400, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.data())
def test_valid_requests_are_parsed_like_h11_however_they_are_split(data: st.DataObject) -> None:
    raw = data.draw(requests())
    read, refused = ours(data.draw(pieces(raw)))
    assert (read, refused) == theirs(raw)


@settings(max_examples=1_000, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.data())
@pytest.mark.slow
def test_nothing_is_accepted_that_h11_rejects_or_parses_differently(data: st.DataObject) -> None:
    raw = data.draw(damaged())
    read, _ = ours(data.draw(pieces(raw)))
    expected, _ = theirs(raw)
    assert read == expected[: len(read)]
