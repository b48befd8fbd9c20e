"""Checks that a replayed exception is handled in the same way as the original exception."""

import enum
import errno
import json
import math
import subprocess
import sys
import threading
import types
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import aiohttp
import orjson
import pydantic
import pytest

from taskquorum import BudgetExhausted, StepFailed, TaskFailed
from taskquorum.agent.step_errors.failures import decode_error, encode_error
from taskquorum.agent.step_errors.provider_errors import rate_limited_ms
from taskquorum.errors import InvalidError

SECRET = "s3cr3t"
BODY = {"error": {"message": "slow down", "code": "rate_limit", "type": "requests"}}


def recorded(error: BaseException) -> dict[str, Any]:
    row = encode_error(error)
    assert len(orjson.dumps(row["details"])) <= 16 << 10
    return orjson.loads(orjson.dumps(row))


def replayed(error: BaseException) -> Any:
    return decode_error(recorded(error), "call", None)


class Reason(enum.Enum):
    BUSY = 1


class Busy(Exception):
    def __init__(self, status: int, *, detail: Any = None) -> None:
        super().__init__(f"the provider responded with {status}")
        self.status, self.detail = status, detail


class Slotted(Exception):
    __slots__ = ("code", "hint", "unset")

    def __new__(cls, code: int) -> Slotted:
        return super().__new__(cls)

    def __init__(self, code: int) -> None:
        self.code, self.hint = code, None


class Wrapping(Exception):
    def __init__(self, client: Any) -> None:
        self.client, self.status = client, 503

    def __str__(self) -> str:
        return f"{self.client.name} failed"


PLAIN = [
    *(None, True, 2**80, -math.inf, b"\xff\0", "\0\udc80", (1, [2]), {3}, {1: "a", "$": "b", (1, 2): None}),
    *(Decimal("1.10"), datetime(2026, 1, 2, tzinfo=UTC), timedelta(seconds=1.5), Path("a/b"), Reason.BUSY, HTTPStatus.GONE),
]


@pytest.mark.parametrize(
    ("error", "names"),
    [
        (Busy(503, detail=PLAIN), "status detail"),
        (Slotted(7), "code hint"),
        (KeyError("name"), ""),
        (TimeoutError(), "errno"),
        (OSError(errno.ENETUNREACH, "no network"), "errno strerror filename"),
        (FileExistsError(errno.EEXIST, "exists", "a", None, "b"), "errno filename filename2"),
        (subprocess.CalledProcessError(75, ["rsync", "-a"], b"out"), "returncode cmd stdout stderr"),
        (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid start byte"), "encoding object start end reason"),
        (json.JSONDecodeError("Expecting value", "{x", 1), "msg doc pos lineno"),
        (SyntaxError("bad", ("a.py", 1, 2, "x y")), "filename lineno offset text"),
        (ModuleNotFoundError("no module", name="absent"), "name msg"),
        (StopIteration(5), "value"),
        (TaskFailed("busy", "try later", retry_after_ms=5), "code message attempt_retryable retry_after_ms"),
        (StepFailed("refused", "no", step="pay", child_id="c1"), "code message step child_id attempt_retryable"),
        (BudgetExhausted("3 tokens are missing"), "code message attempt_retryable"),
        (InvalidError("too long", field="/name", limit=3), "status code field detail extra"),
    ],
    ids=lambda one: type(one).__name__,
)
def test_a_replayed_error_keeps_its_class_arguments_attributes_and_message(error: Exception, names: str) -> None:
    again = replayed(error)
    assert (type(again), again.args, str(again)) == (type(error), error.args, str(error))
    assert repr([getattr(again, name) for name in names.split()]) == repr([getattr(error, name) for name in names.split()])


def test_a_replayed_error_keeps_a_message_built_from_an_unrecorded_object() -> None:
    again = replayed(replayed(Wrapping(types.SimpleNamespace(name="search"))))
    assert isinstance(again, Wrapping) and (str(again), again.status) == ("search failed", 503)
    assert not hasattr(again, "client")


def test_exception_groups_causes_and_notes_are_replayed() -> None:
    busy = Busy(503)
    busy.__cause__ = ConnectionResetError(errno.ECONNRESET, "reset")
    busy.add_note("while searching")
    group = replayed(ExceptionGroup("two", [busy, ExceptionGroup("inner", [KeyError(1)])]))
    (again,), (inner,) = (part.exceptions for part in group.split(Busy))
    assert (again.status, again.__cause__.errno, again.__notes__) == (503, errno.ECONNRESET, ["while searching"])
    assert repr(inner) == "ExceptionGroup('inner', [KeyError(1)])"


def test_a_large_group_keeps_a_member_of_every_class() -> None:
    group = replayed(ExceptionGroup("many", [*(Busy(status) for status in range(2_000)), KeyError("last")]))
    assert {type(member) for member in group.exceptions} == {Busy, KeyError}
    assert str(group) == "many (2001 sub-exceptions)"


def test_large_and_circular_attributes_are_truncated_and_small_ones_are_kept() -> None:
    loop: list[Any] = []
    loop += [loop] * 50
    for detail in ("é" * 1_000_000, list(range(1_000_000)), [["x" * 100] * 100] * 100, loop, {str(n): n for n in range(9_999)}):
        again = replayed(Busy(503, detail=detail))
        assert (type(again), again.status, type(again.detail)) == (Busy, 503, type(detail))
    long = replayed(ValueError("x" * 10_000))
    assert (type(long), str(long)) == (ValueError, "x" * 10_000)


def test_a_validation_error_of_django_keeps_the_references_to_itself() -> None:
    invalid = pytest.importorskip("django.core.exceptions").ValidationError
    assert replayed(invalid({"name": ["blank"]})).message_dict == {"name": ["blank"]}
    assert replayed(invalid("too long")).messages == ["too long"]


def test_an_error_with_broken_methods_is_still_recorded() -> None:
    class Broken(Exception):
        def __str__(self) -> str:
            raise RuntimeError

    assert isinstance(replayed(Broken()), Broken)


def test_a_validation_error_of_pydantic_keeps_its_errors() -> None:
    class Order(pydantic.BaseModel):
        count: int = pydantic.Field(gt=0)
        name: str

        @pydantic.field_validator("name")
        @classmethod
        def refuse(cls, name: str) -> str:
            raise ValueError("no such product")

    with pytest.raises(pydantic.ValidationError) as caught:
        Order(count=0, name="tea")
    again = replayed(caught.value)
    assert type(again) is pydantic.ValidationError
    assert (str(again), again.json()) == (str(caught.value), caught.value.json())


def local_class(status: int = 0) -> type[Exception]:
    class Local(LookupError):
        code = status

    return Local


def test_a_local_class_is_caught_in_the_attempt_that_defined_it_again() -> None:
    earlier = [local_class() for _ in range(300)]
    row = recorded(earlier.pop()("gone"))
    current = earlier[0]
    assert type(decode_error(row, "call", None)) is current


def test_a_local_class_that_is_not_on_the_call_stack_is_caught_too() -> None:
    classes = [local_class(404), local_class(404), local_class(500)]
    again = replayed(classes[0]("gone"))
    assert [isinstance(again, kind) for kind in classes] == [True, True, False]


def test_a_leftover_local_class_is_caught_by_the_base_of_this_attempt() -> None:
    leftover = type("Inner", (local_class(7),), {})
    row, base = recorded(leftover("gone")), local_class(7)
    assert isinstance(decode_error(row, "call", None), base)


def test_an_unknown_exception_class_is_rebuilt_from_its_known_bases(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "not_imported.py").write_text("raise SystemExit('a stored row must not import anything')")
    monkeypatch.syspath_prepend(tmp_path)
    row = recorded(type("Odd", (Busy, KeyError), {})(503))
    row["details"]["classes"][0] = "not_imported:Refused"
    again: Any = decode_error(row, "call", None)
    assert isinstance(again, Busy) and isinstance(again, KeyError)
    assert (type(again).__name__, again.status) == ("Refused", 503)
    assert recorded(again)["details"]["classes"] == row["details"]["classes"]


@pytest.mark.parametrize("name", ["builtins:print", "builtins:SystemExit", "builtins:dict", "lazy:Error", "", ":"])
def test_a_row_that_names_no_exception_raises_step_failed(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    lazy = types.ModuleType("lazy")
    lazy.__getattr__ = lambda name: pytest.fail(f"{name} was looked up")
    monkeypatch.setitem(sys.modules, "lazy", lazy)
    for details in (None, 5, {}, {"classes": [name], "args": ["text"]}, {"classes": 1, "attributes": []}):
        error = decode_error({"code": f"raised:{name}", "message": "text", "details": details}, "call", None)
        assert isinstance(error, StepFailed) and error.step == "call"


def test_rows_of_the_earlier_release_are_still_read() -> None:
    def read(code: str, message: str, child_id: str | None = None) -> Any:
        return decode_error({"code": code, "message": message}, "call", child_id)

    assert repr(read("raised:builtins:ValueError", "bad")) == "ValueError('bad')"
    assert read("raised:taskquorum.agent.exceptions:TaskFailed", "busy: try later").code == "busy"
    assert str(read("raised:urllib.error:HTTPError", "HTTP Error 503: Busy")) == "HTTP Error 503: Busy"
    assert (type(failed := read("refused", "no")), failed.code) == (StepFailed, "refused")
    assert read("raised:builtins:ValueError", "bad", "c1").child_id == "c1"


class _Refusing(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        is_s3 = self.path.startswith("/bucket")
        body = f"<Error><Code>NoSuchKey</Code><Token-0>{SECRET}</Token-0></Error>".encode() if is_s3 else orjson.dumps(BODY)
        self.send_response(404 if is_s3 else 429)
        headers = {"Retry-After": "7", "Set-Cookie": f"id={SECRET}", "Content-Type": "application/json"}
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), _Refusing) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


HEADERS = {"Authorization": f"Bearer {SECRET}", "Cookie": f"id={SECRET}", "X-Private": SECRET}


def replayed_http(error: Exception) -> Any:
    assert SECRET not in str(recorded(error))
    again = replayed(error)
    assert isinstance(again, type(error)) and repr(again)
    assert str(again) == str(error).replace(SECRET, "***")
    assert rate_limited_ms(again, 0) == rate_limited_ms(error, 0)
    return again


@pytest.mark.parametrize("library", ["httpx", "requests"])
def test_errors_of_httpx_and_requests_keep_their_response(url: str, library: str) -> None:
    response = pytest.importorskip(library).get(f"{url}/a?page=2&api_key={SECRET}", headers=HEADERS)
    with pytest.raises(Exception, match="429") as caught:
        response.raise_for_status()
    again = replayed_http(caught.value)
    assert (again.response.status_code, again.response.headers["retry-after"], again.response.json()) == (429, "7", BODY)
    assert (bool(again.response), again.request.method) == (bool(response), "GET")


async def test_an_error_of_aiohttp_keeps_its_status_and_headers(url: str) -> None:
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        with pytest.raises(aiohttp.ClientResponseError) as caught:
            await session.get(url, headers=HEADERS)
    again = replayed_http(caught.value)
    assert (type(again), again.status, again.headers["Retry-After"]) == (aiohttp.ClientResponseError, 429, "7")


def test_errors_of_urllib_keep_their_code_and_reason(url: str) -> None:
    with pytest.raises(urllib.error.HTTPError) as caught:
        urllib.request.urlopen(urllib.request.Request(url, headers=HEADERS))
    with caught.value, replayed_http(caught.value) as again:
        assert (again.code, again.status, again.reason, again.headers["Retry-After"]) == (429, 429, "Too Many Requests", "7")
        assert again.read() == b"" and not hasattr(again, "response")
    assert replayed(urllib.error.URLError(ConnectionRefusedError(errno.ECONNREFUSED, "no"))).reason.errno == errno.ECONNREFUSED


@pytest.mark.parametrize("library", ["openai", "anthropic"])
@pytest.mark.slow
def test_errors_of_model_providers_keep_their_body_and_response(url: str, library: str) -> None:
    sdk = pytest.importorskip(library)
    make = sdk.OpenAI if library == "openai" else sdk.Anthropic
    with make(base_url=url, api_key=SECRET, max_retries=0) as client, pytest.raises(sdk.RateLimitError) as caught:
        client.models.list()
    again = replayed_http(caught.value)
    assert (type(again), again.status_code, again.body) == (sdk.RateLimitError, 429, caught.value.body)
    assert (again.response.headers["retry-after"], getattr(again, "code", "rate_limit")) == ("7", "rate_limit")


def test_an_error_of_botocore_is_caught_by_a_client_that_has_not_made_its_classes_yet(url: str) -> None:
    sessions = pytest.importorskip("botocore.session")

    def client() -> Any:
        keys = {"aws_access_key_id": "id", "aws_secret_access_key": SECRET, "aws_session_token": SECRET}
        return sessions.Session().create_client("s3", endpoint_url=url, region_name="us-east-1", **keys)

    first = client()
    with pytest.raises(first.exceptions.NoSuchKey) as caught:
        first.get_object(Bucket="bucket", Key="key")
    replayed_http(caught.value)
    second = client()
    again = replayed(caught.value)
    assert isinstance(again, second.exceptions.NoSuchKey) and not isinstance(again, second.exceptions.NoSuchBucket)
    metadata = again.response["ResponseMetadata"]
    assert (again.response["Error"]["Code"], again.operation_name) == ("NoSuchKey", "GetObject")
    assert (metadata["HTTPStatusCode"], metadata["HTTPHeaders"]["retry-after"]) == (404, "7")
