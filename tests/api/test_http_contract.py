"""Tests standard HTTP behaviour that clients in any language rely on: HEAD, entity tags and lists in query strings."""

import pytest

from .fake import Api


@pytest.mark.parametrize("path", ["/tasks/distributed", "/healthz", "/cluster/status", "/state/a"])
async def test_head_is_get_without_the_body(api: Api, path: str) -> None:
    api.native.stored["default", "a"] = (b'{"value":1}', 5)
    whole, head = await api.call("GET", path), await api.call("HEAD", path)
    assert (head.status, head.body) == (whole.status, b"")
    assert head.headers["content-length"] == whole.headers["content-length"]


async def test_head_is_not_allowed_on_a_stream(api: Api) -> None:
    assert (await api.call("HEAD", "/watch")).status == 405


@pytest.mark.parametrize(
    ("seen", "status"), [('"5"', 304), ('W/"5"', 304), ('"4", "5"', 304), ("*", 304), ('"4"', 200), ('"55"', 200)]
)
async def test_a_matching_if_none_match_returns_304(api: Api, seen: str, status: int) -> None:
    api.native.stored["default", "a"] = (b'{"value":1}', 5)
    answer = await api.call("GET", "/state/a", If_None_Match=seen)
    assert (answer.status, answer.headers["etag"], bool(answer.body)) == (status, '"5"', status == 200)


async def test_a_weak_etag_is_accepted_as_a_revision(api: Api) -> None:
    """nginx turns entity tags into weak tags when it compresses a response."""
    await api.call("PUT", "/state/a", {"value": 1}, If_Match='W/"5"')
    assert api.native.proposed[0][1]["condition"] == {"revision": 5}


async def test_query_strings_in_the_style_of_other_languages_are_parsed(api: Api) -> None:
    await api.call("GET", "/tasks/distributed?count=True")
    assert api.native.queries[-1]["count"] is True
    assert (await api.call("GET", "/watch?kinds=task&kinds=nope")).status == 422
    assert (await api.call("GET", "/tasks/distributed?limit=1&limit=2")).status == 422
