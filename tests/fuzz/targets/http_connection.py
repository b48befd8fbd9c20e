"""Fuzzes the HTTP parser. The same bytes must produce the same requests, however they are split into reads.

The first two bytes of an input set the length of the first read and of each later read. The third byte selects when responses are
sent. The limits are small, so that short inputs reach them.
"""

from typing import Any

from taskquorum_server._http import Limits, Request, Server
from tests.fuzz.logged import raising_logged_errors
from tests.fuzz.transport import MemoryTransport

BODY_BYTES_MAX = 2_000
LIMITS = Limits(head_bytes_max=300, headers_max=8, pipelined_max=3, bodies_bytes_max=1 << 20)
WORDS = (
    b"\r\n", b"\r\n\r\n", b"GET ", b"HEAD ", b"POST ", b"CONNECT ", b"OPTIONS * ", b" HTTP/1.1", b" HTTP/1.0", b"http://a",
    b"Host: a\r\n", b"Content-Length: ", b"Transfer-Encoding: chunked\r\n", b"Connection: close\r\n", b"Connection: Upgrade\r\n",
    b"\r\nUpgrade: h2c\r\n", b"Expect: 100-continue\r\n", b"0\r\n\r\n", b"?", b"#",
)  # fmt: skip


def seeds() -> list[bytes]:
    get = b"GET /a?b=c HTTP/1.1\r\nHost: a\r\n\r\n"
    post = b"POST /a HTTP/1.1\r\nHost: a\r\n%bContent-Length: %d\r\n\r\n%b"
    upgrade = b"Connection: Upgrade\r\nUpgrade: h2c\r\n"
    streams = [
        get,
        get * 5,
        b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\nHEAD http://a/b HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n",
        b"PUT /a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2;x=y\r\n{}\r\n1\r\n \r\n0\r\nTrailer: 1\r\n\r\n" + get,
        post % (b"", 900, b"x" * 900) + get,
        get + post % (b"Expect: 100-continue\r\n", 2, b"{}"),
        post % (upgrade, 2, b"{}") + get,
        post % (b"", len(upgrade), upgrade),
    ]
    return [cuts + stream for stream in streams for cuts in (b"\x01\x01\x00", b"\x10\x00\x01")]


def check(data: bytes) -> None:
    first, later, mode, stream = *data[:3].ljust(3, b"\0"), data[3:]
    step = later or len(stream) + 1
    reads = [stream[:first], *(stream[at : at + step] for at in range(first, len(stream), step))]
    with raising_logged_errors():
        whole = _serve([stream], answers_later=False)
        cut = _serve(reads, answers_later=bool(mode & 1))
    assert whole == cut, f"one read gave {whole}, and several reads gave {cut}"


def _serve(reads: list[bytes], *, answers_later: bool) -> list[Any]:
    """Returns the requests that a connection dispatches for these reads."""
    requests: list[Any] = []
    waiting: list[Request] = []
    now = 1.0

    def dispatch(request: Request) -> None:
        requests.append((request.method, request.path, request.query, request.headers, request.body))
        assert request.path.startswith("/") and len(request.body) <= BODY_BYTES_MAX
        waiting.append(request)
        if not answers_later:
            answer_all()

    def answer_all() -> None:
        while waiting:
            waiting.pop().answer(200, b"")

    server = Server(lambda request: BODY_BYTES_MAX, dispatch, lambda status, code, detail: b"", lambda: now, LIMITS)
    connection, transport = server.protocol(), MemoryTransport()
    connection.connection_made(transport)
    for read in filter(None, reads):
        if transport.paused:
            answer_all()
        if not transport.closed:
            connection.data_received(read)
    answer_all()
    for _ in range(2):  # An unfinished request times out first, and then its connection closes.
        now += 1_000
        server.sweep()
    assert transport.closed, "the connection has no timeout"
    connection.connection_lost(None)
    assert (server.body_bytes, server.open_connections) == (0, 0), "the server still counts the closed connection"
    statuses = [int(head[9:12]) for head in transport.written.split(b"\r\n\r\n")[:-1]]
    final = [status for status in statuses if status != 100]
    assert final[: len(requests)] == [200] * len(requests) and len(final) <= len(requests) + 1 and 500 not in final, statuses
    return requests
