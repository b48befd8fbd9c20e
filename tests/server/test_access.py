"""Tests authorization decisions and rate limiting without a server."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from taskquorum.errors import ForbiddenError, UnauthorizedError
from taskquorum_server.auth import access
from taskquorum_server.auth.access import (
    Grant,
    Permission,
    Principal,
    RateLimiter,
)

PRINCIPALS = st.builds(Principal, st.just("t"), st.frozensets(st.sampled_from(access.SCOPES)), st.sampled_from([None, "a", "b"]))
NEEDS = st.builds(Permission, st.lists(st.sampled_from(access.SCOPES), max_size=3).map(tuple), st.booleans(), st.just(False))


def stored(token: str, **more: object) -> bytes:
    return msgspec.json.encode(
        {"hash": access.digest(token), "scopes": ["submit"], "tenant": "a", "knows_log_scope": True, **more}
    )


@given(PRINCIPALS, NEEDS)
def test_a_permission_requires_one_of_its_scopes_or_admin(who: Principal, need: Permission) -> None:
    may = bool(who.scopes & {*need.scopes, "admin"}) and not (need.cluster and who.tenant is not None)
    try:
        need.check(who)
    except ForbiddenError as problem:
        assert not may
        assert problem.code == "wrong_tenant" or all(scope in problem.detail for scope in need.scopes or ("admin",))
    else:
        assert may


def test_a_token_matches_only_its_own_document() -> None:
    name, token = access.new_token()
    assert access.token_id(token) == name and len(token) > 50
    found = access.grant_from_document(name, access.digest(token), stored(token, requests_per_s=5))
    assert found == Grant(Principal(name, frozenset({"submit"}), "a", fleet=name), requests_per_s=5)
    other = access.new_token()[1]
    assert access.grant_from_document(name, access.digest(other), stored(token)) is None


@pytest.mark.parametrize("document", [b"", b"{}", b'{"hash":"","scopes":["admin"],"tenant":"*"}', stored("x", tenant=""), b"[1]"])
def test_a_malformed_token_document_grants_nothing(document: bytes) -> None:
    assert access.grant_from_document("i", access.digest("x"), document) is None


def test_unknown_scopes_of_a_newer_release_allow_nothing() -> None:
    found = access.grant_from_document("i", access.digest("x"), stored("x", scopes=["root", "read"], tenant="*"))
    assert found is not None and found.principal == Principal("i", frozenset({"read"}), None, fleet="i")


@pytest.mark.parametrize("text", ["", "tq_", "tq_a_b", "tq_A_" + "x" * 30, "tq_a_" + "x" * 30 + "\n", " tq_a_" + "x" * 30])
def test_a_malformed_token_has_no_id(text: str) -> None:
    assert access.token_id(text) is None


@pytest.mark.parametrize(
    "claims", [{}, {"scope": "read"}, {"tenant": "a"}, {"scope": ["read"], "tenant": "a"}, {"scope": "", "tenant": ""}]
)
def test_a_jwt_needs_a_scope_and_a_tenant(claims: dict[str, object]) -> None:
    with pytest.raises(UnauthorizedError, match="'scope' and 'tenant'"):
        access.grant_from_claims({"exp": 1, **claims})


@given(st.integers(1, 50), st.lists(st.floats(0, 0.5), max_size=20))
def test_the_rate_limiter_allows_a_burst_of_one_second(rate: int, pauses: list[float]) -> None:
    """One second's worth of requests may arrive at once. After that, requests are admitted at the configured rate."""
    pace, now, taken = RateLimiter(rate), 0.0, 0
    for pause in pauses:
        now += pause
        while pace.acquire(now) == 0:
            taken += 1
        assert 0 < pace.acquire(now) <= 1 / rate + 1e-6
        assert taken <= rate * (1 + now) + 1
    assert not pauses or taken >= rate
