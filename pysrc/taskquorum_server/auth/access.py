"""Tokens, scopes and tenants: what a principal may do. Pure: text, stored documents and times in, decisions out.

What always holds:

* A token's secret is never stored: its SHA-256 is, which is enough for 160 random bits.
* Default deny: an unknown scope, an unreadable document and a permission without scopes allow nothing.
* A principal of one tenant never reaches another tenant's data: `Principal.tenant` is None only where all tenants were named.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Iterable, Mapping
from datetime import datetime
from hmac import compare_digest
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.errors import ForbiddenError, UnauthorizedError

SCOPES: Final = ("submit", "work", "read", "operate", "admin")
"""`submit` tasks and what belongs to them, `work` as an agent, `read`, `operate` the cluster, and `admin`: everything."""
ALL_TENANTS: Final = "*"
SECRET_MIN: Final = 32
"""Least length in characters of the first administrator's token, which is chosen by hand."""
RATE_MAX: Final = 1_000_000
_BURST_S: Final = 1.0
"""Burst: a token may use a second's requests at once."""
_TOKEN: Final = re.compile(r"tq_([a-z0-9]{1,32})_[A-Za-z0-9]{22,128}")


class Principal(NamedTuple):
    """The authenticated caller; the id is recorded in the audit."""

    id: str
    scopes: frozenset[str]
    tenant: str | None
    """None: all of them."""


UNRESTRICTED: Final = Principal("", frozenset(SCOPES), None)
"""The principal of every request where there is no access control."""


class Permission(NamedTuple):
    """What a call requires: one of the scopes, and a token for all tenants if `cluster`. `open`: nothing at all."""

    scopes: tuple[str, ...] = ()
    cluster: bool = True
    open: bool = False

    def check(self, principal: Principal) -> None:
        """Raises ForbiddenError that names what is missing."""
        if self.open:
            return
        held = principal.scopes
        if held.isdisjoint(self.scopes) and "admin" not in held:
            required = self.scopes or ("admin",)
            raise ForbiddenError(f"the token lacks the scope {' or '.join(required)}", code="missing_scope", scopes=required)
        if self.cluster and principal.tenant is not None:
            raise ForbiddenError("the call needs a token for all tenants, this one is for a single tenant", code="wrong_tenant")

    @property
    def is_audited(self) -> bool:
        """Whether the call is audited: those that only operators or administrators may make."""
        return not self.open and {"operate", "admin"}.issuperset(self.scopes)


ADMIN_ONLY: Final = Permission()
"""Of a route that sets no permission: `admin` and all tenants."""


class Token(msgspec.Struct):
    """A token as it is stored."""

    hash: str
    scopes: list[str]
    tenant: str
    expires_at: datetime | None = None
    requests_per_s: int | None = None


class Grant(NamedTuple):
    """What a verified token allows. `expires` in seconds since 1970, infinity for never; `requests_per_s` 0 for no limit."""

    principal: Principal
    expires: float = float("inf")
    requests_per_s: int = 0


_decode: Final = msgspec.json.Decoder(Token).decode


def new_token() -> tuple[str, str]:
    """(id, token): the token is shown once, its id names it from then on."""
    token_id = secrets.token_hex(6)
    return token_id, f"tq_{token_id}_{secrets.token_hex(20)}"


def token_id(token: str) -> str | None:
    """The id in a token, None for text of another form."""
    match = _TOKEN.fullmatch(token)
    return match.group(1) if match else None


def digest(token: str) -> str:
    """What is stored of a token."""
    return hashlib.sha256(token.encode()).hexdigest()


def tenant_of(name: str) -> str | None:
    """A principal's tenant from the name in a token."""
    return None if name == ALL_TENANTS else name


def known_scopes(names: Iterable[str]) -> frozenset[str]:
    """The scopes that this release supports: an unknown one allows nothing."""
    return frozenset(names) & frozenset(SCOPES)


def grant_from_document(name: str, token_digest: str, document: bytes) -> Grant | None:
    """What the document stored under the id `name` allows; None when it is another token's, or unreadable."""
    try:
        stored = _decode(document)
    except msgspec.DecodeError:
        return None
    if not stored.tenant or not compare_digest(token_digest, stored.hash):
        return None
    expires = float("inf") if stored.expires_at is None else stored.expires_at.timestamp()
    principal = Principal(name, known_scopes(stored.scopes), tenant_of(stored.tenant))
    return Grant(principal, expires, stored.requests_per_s or 0)


def grant_from_claims(claims: Mapping[str, Any]) -> Grant:
    """What the verified claims of a JWT allow. `scope` has words separated by spaces (RFC 8693 §4.2), `tenant` a name or `*`.

    Raises UnauthorizedError when one of them is missing.
    """
    scope, tenant, subject = claims.get("scope"), claims.get("tenant"), claims.get("sub", "")
    if not isinstance(scope, str) or not isinstance(tenant, str) or not tenant:
        raise UnauthorizedError("the JWT lacks the claims scope and tenant, both strings", code="invalid_token")
    return Grant(Principal(f"jwt:{subject}"[:255], known_scopes(scope.split()), tenant_of(tenant)), float(claims["exp"]))


class RateLimiter:
    """Rate limiter that allows a burst of one second (GCRA), for one token at one node."""

    __slots__ = ("_due", "_step")

    def __init__(self, requests_per_s: int) -> None:
        self._step = 1 / requests_per_s
        self._due = 0.0

    def acquire(self, now: float) -> float:
        """0 when a request may come now (seconds, monotonic), else after how many seconds."""
        due = max(self._due, now) + self._step
        early = due - now - _BURST_S
        # Sums of the steps miss the burst by a rounding error.
        if early > 1e-9:
            return early
        self._due = due
        return 0.0
