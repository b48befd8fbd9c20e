"""Checks that any name survives as part of a URL path, even when clients and proxies normalize the URL."""

from __future__ import annotations

from urllib.parse import unquote, urljoin, urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st
from yarl import URL

from taskquorum.common.urls import (
    parse_servers,
    segment,
    state_path,
    url_of,
)
from taskquorum.errors import InvalidError

names = st.text(st.characters(exclude_categories=["Cs"]), min_size=1)
tricky = st.lists(st.sampled_from(["", ".", "..", "a", "%2F", "?", "#", "é", "e\u0301", " "]), min_size=2).map("/".join)


@given(names | tricky | st.sampled_from([".", ".."]))
def test_a_name_is_encoded_as_exactly_one_path_segment(name: str) -> None:
    """Neither the resolution of relative references (RFC 3986, section 5.2) nor an HTTP client changes the path."""
    path = f"/templates/{segment(name)}/x"
    assert path.count("/") == 3
    assert URL(url_of("http://h", path), encoded=True).raw_path == f"/api/v1{path}"
    assert unquote(path) == f"/templates/{name}/x"
    if name not in (".", ".."):
        assert urlsplit(urljoin("http://h/", path)).path == path


@given(names | tricky)
def test_the_path_of_a_key_has_no_empty_or_dot_segments(key: str) -> None:
    path = state_path(key)
    assert unquote(path) == f"/state/{key}"
    assert not {"", ".", ".."} & set(path.split("/")[1:])


def test_plain_keys_look_like_paths() -> None:
    """Slashes in ordinary keys are not encoded, because some proxies reject encoded slashes."""
    assert state_path("a/b c") == "/state/a/b%20c"


def test_empty_names_and_lone_surrogates_are_rejected() -> None:
    for wrong in ("", "half \ud800"):
        with pytest.raises(InvalidError):
            segment(wrong)
        with pytest.raises(InvalidError):
            state_path(wrong)


def test_server_urls_are_normalized() -> None:
    assert parse_servers("http://a/, http://b") == ["http://a", "http://b"]
    assert parse_servers(" HTTPS://host:8443/taskquorum/ ") == ["https://host:8443/taskquorum"]
    assert parse_servers("http://[::1]:8080/api/v1/") == ["http://[::1]:8080"]
    assert parse_servers(["http://bücher.example:80"]) == ["http://xn--bcher-kva.example:80"]


@pytest.mark.parametrize(
    ("wrong", "hint"),
    [
        ("", "address is empty"),
        ("a:8080", "http://a:8080"),
        ("ftp://a", "http"),
        ("http://", "no valid host name"),
        ("http://a:port", "port"),
        ("http://a:99999", "[Pp]ort"),
        ("http://::1:8080", "brackets"),
        ("http://a/?tenant=x", "has a query"),
        ("http://a b", "no valid host name"),
    ],
)
def test_an_invalid_server_url_is_rejected_with_a_hint(wrong: str, hint: str) -> None:
    with pytest.raises(ValueError, match=hint):
        parse_servers(wrong)
