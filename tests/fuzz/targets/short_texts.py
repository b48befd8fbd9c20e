"""Fuzzes query strings, cron expressions, output cursors, server URLs, error responses and server-sent events."""

from contextlib import suppress
from urllib.parse import parse_qsl

import msgspec

from taskquorum.client.transport import parse_problem
from taskquorum.common.sse import SseParser
from taskquorum.common.urls import parse_servers
from taskquorum.errors import InvalidError, MalformedError
from taskquorum_server.features.documents.schema import Schedule
from taskquorum_server.features.output.cursor import Cursor
from taskquorum_server.features.schedules import calendars
from taskquorum_server.http import query
from taskquorum_server.routes import ROUTES
from tests.fuzz import examples
from tests.fuzz.inputs import dispatch, join

WORDS = (
    b"*", b"*/", b"-", b",", b" ", b"L", b"LW", b"#", b"MON", b"FEB", b"@daily", b"\xc2\xb2", b"Europe/Berlin", b"../", b"%",
    b"&", b"data:", b"id:", b"\r\n", b"\n\n", b"://", b"[::1]", b"@", b":", b"0001-01-01T00:00:00%2B23:59",
)  # fmt: skip
_PARAMETERS = {name: parameter for route in ROUTES for name, parameter in route.query.items()}
_BEFORE_CLOCK_CHANGE_US = 1_792_888_200_000_000  # Half an hour before summer time ends in Europe.


def seeds() -> list[bytes]:
    queries = dict.fromkeys(example.target.partition("?")[2] for example in examples.requests())
    crons = (b"*/5 1-3 * * MON-FRI\nEurope/Berlin", b"0 30 2 L * *\nAmerica/New_York", b"0 0 * 2 5#2\nUTC", b"@daily\nUTC")
    problem = {"code": "invalid", "detail": "a", "title": "b", "field": "/c", "retry_after_s": 1, "faults": [{"field": "/d"}]}
    return [
        *(join("query", text.encode()) for text in queries),
        *(join("cron", cron) for cron in crons),
        join("cursor", b"1-4096"),
        join("servers", b"localhost:8080, https://[::1]:443/below/"),
        join("problem", problem),
        join("events", "id: 1-2\r\ndata: é\ndata:\n\n: comment\n\nevent: end\ndata: {}\n\n".encode()),
    ]


def check(data: bytes) -> None:
    parsers = {"query": _query, "cron": _cron, "cursor": _cursor, "servers": _servers, "problem": _problem, "events": _events}
    dispatch(data, parsers)


def _query(raw: bytes) -> None:
    text = raw.decode("latin-1")
    with suppress(InvalidError, MalformedError):
        assert set(query.parse(text, _PARAMETERS)) == {name for name, _ in parse_qsl(text, keep_blank_values=True)}


def _cron(raw: bytes) -> None:
    cron, _, zone = raw.decode(errors="replace").partition("\n")
    with suppress(InvalidError):
        schedule = Schedule(msgspec.Raw(b"{}"), calendars.expression(cron[:255]), timezone=zone[:64] or "UTC")
        due_us = calendars.next_due_us(schedule, _BEFORE_CLOCK_CHANGE_US)
        if due_us:
            assert due_us > _BEFORE_CLOCK_CHANGE_US
            assert not 0 < calendars.next_due_us(schedule, due_us) <= due_us


def _cursor(raw: bytes) -> None:
    with suppress(InvalidError):
        cursor = Cursor.after(raw.decode("latin-1"))
        assert Cursor.after(cursor.position().decode().removeprefix("id:").strip()) == cursor


def _servers(raw: bytes) -> None:
    try:
        urls = parse_servers(raw.decode(errors="replace"))
    except ValueError:
        return
    assert all(url.startswith(("http://", "https://")) for url in urls)


def _problem(raw: bytes) -> None:
    for status in (404, 409, 413, 422, 503):
        assert str(parse_problem(status, raw, raw[:20].decode("latin-1")))


def _events(raw: bytes) -> None:
    with suppress(ValueError):
        whole, parser = SseParser().feed(raw), SseParser()
        assert [message for at in range(len(raw)) for message in parser.feed(raw[at : at + 1])] == whole
