"""Type stubs for the Cython HTTP/1.1 server and JSON helpers (see `cython_ext/_http.pyx`)."""

import asyncio
from collections.abc import Callable
from typing import Any, Final, final

@final
class Limits:
    """Limits of one server. Times are in seconds and sizes are in bytes."""

    head_bytes_max: Final[int]
    headers_max: Final[int]
    pipelined_max: Final[int]
    connections_max: Final[int]
    connections_per_address_max: Final[int]
    bodies_bytes_max: Final[int]
    head_s: Final[float]
    body_s: Final[float]
    idle_s: Final[float]
    def __init__(
        self,
        head_bytes_max: int = ...,
        headers_max: int = ...,
        pipelined_max: int = ...,
        connections_max: int = ...,
        bodies_bytes_max: int = ...,
        head_s: float = ...,
        body_s: float = ...,
        idle_s: float = ...,
        connections_per_address_max: int = ...,
    ) -> None: ...

@final
class Request:
    """An HTTP request. Respond to it exactly once, with `answer` or `stream`."""

    method: Final[str]
    path: Final[str]
    """The path as sent by the client: still percent-encoded, and without the query string."""
    query: Final[str]
    headers: Final[dict[str, str]]
    """Request headers, with lower-case names."""
    body: bytes
    started: Final[float]
    status: Final[int]
    route: Any
    params: Any
    on_gone: Callable[[], None] | None
    response_headers: bytes | None
    """Header lines that are added to any response to this request."""
    owner: object
    @property
    def has_room(self) -> bool: ...
    def drop_body(self) -> bool: ...
    def answer(self, status: int, body: bytes | list[bytes], content_type: bytes = ..., extra: bytes = ...) -> None: ...
    def answer_in_advance(self, status: int, body: bytes, content_type: bytes, extra: bytes) -> None: ...
    def stream(self, status: int, content_type: bytes, extra: bytes = ...) -> Stream: ...
    @property
    def is_answered(self) -> bool: ...

@final
class Stream:
    """A streaming response."""

    on_drain: Callable[[], None] | None
    @property
    def open(self) -> bool: ...
    @property
    def writable(self) -> bool: ...
    def send(self, piece: bytes) -> None: ...
    def end(self) -> None: ...
    def abort(self) -> None: ...

@final
class Backlog:
    bytes_max: int
    total: int

@final
class Server:
    backlog: Backlog
    """Holds the state that all connections of a listener share."""

    limits: Final[Limits]
    requests: Final[int]
    bytes_in: Final[int]
    bytes_out: Final[int]
    refused: Final[int]
    body_bytes: Final[int]
    def __init__(
        self,
        admit: Callable[[Request], int],
        dispatch: Callable[[Request], None],
        refuse: Callable[[int, str, str], bytes],
        clock: Callable[[], float],
        limits: Limits,
    ) -> None: ...
    def protocol(self) -> asyncio.Protocol: ...
    def waiting_requests(self) -> list[Request]: ...
    @property
    def open_connections(self) -> int: ...
    @property
    def busy_connections(self) -> int: ...
    def sweep(self) -> bool: ...
    def drain(self) -> None: ...
    def abort(self) -> None: ...

def scan_json(text: bytes, depth_max: int) -> tuple[int, int] | None:
    """Checks JSON text for problems. Returns None if there are none, and otherwise (problem code, byte offset).

    The codes are 1 for nesting that is too deep, 2 for a number out of range, 3 for a lone surrogate and 4 for invalid UTF-8.
    """

def json_path(text: bytes, offset: int) -> list[int | bytes]:
    """Returns the path to the value at a byte offset, as array indexes and quoted field names."""

def json_parts(text: bytes) -> list[bytes] | None:
    """Splits a JSON object or array into undecoded entries. Returns None if quotes or brackets are unbalanced."""

def json_runs(text: bytes, run_bytes: int) -> list[tuple[int, int, int]]:
    """Splits the entries of a JSON array or object into chunks of about `run_bytes`.

    Returns the start offset, end offset and number of entries of each chunk.
    """

def json_digest(text: bytes, context: bytes = b"") -> str:
    """Returns a 32-digit hexadecimal hash of a JSON value that ignores field order, whitespace and escaping."""

def pack_uuids(texts: list[str]) -> bytes | None:
    """Returns the concatenated 16-byte values of the UUID strings, or None if any string is not a UUID."""
