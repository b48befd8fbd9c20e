"""Decides what a caller may do, based on its token, scopes and tenant. This module does no I/O.

Invariants:
* A token's secret is never stored. Only its SHA-256 is, which is safe because the secret has 160 random bits.
* Access is denied by default. An unknown scope, an unreadable token document and a permission without scopes allow nothing.
* A caller that is bound to one tenant never reaches another tenant's data. `Principal.tenant` is None only if the token
  explicitly names all tenants.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Collection, Iterable, Mapping
from datetime import datetime
from hmac import compare_digest
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.errors import ForbiddenError, UnauthorizedError

SCOPES: Final = ("submit", "work", "read", "operate", "metrics", "log", "admin")
"""`submit` allows submitting and managing tasks, `work` acting as an agent, `read` reading, and `operate` operating the cluster.
`metrics` reads only the metrics, and `log` the Raft log, which also holds deleted data. `admin` allows everything.
"""
LIMITED_WORK: Final = "work:limited"
"""A stored token or JWT that is limited to certain task types has this scope instead of `work`. Earlier releases do not support
the limit. The different name makes them reject the token instead of granting it unlimited `work` rights.
"""
ALL_TENANTS: Final = "*"
SECRET_MIN: Final = 32
"""Minimum length, in characters, of the initial admin token, which the operator chooses."""
RATE_MAX: Final = 1_000_000
_BURST_S: Final = 1.0
"""A token may use this many seconds' worth of its request rate in one burst."""
_TOKEN: Final = re.compile(r"tq_([a-z0-9]{1,32})_[A-Za-z0-9]{22,128}")


class Principal(NamedTuple):
    """The authenticated caller. Its id is recorded in the audit log."""

    id: str
    scopes: frozenset[str]
    tenant: str | None
    """The tenant that the caller is bound to, or None for all tenants."""
    fleet: str = ""
    """Tokens with the same fleet name can act for each other's agents."""
    task_types: frozenset[str] = frozenset()
    """The task types to which the `work` scope is limited. Empty if all types are allowed."""
    person: str = ""
    """The name that the identity provider has verified. Empty unless the token comes from a sign-in."""

    def holds(self, scope: str) -> bool:
        return scope in self.scopes or "admin" in self.scopes

    def relies_on_work(self, scopes: Iterable[str]) -> bool:
        """Returns whether the caller has only the `work` scope out of `scopes`. It is then restricted to its own agents and task
        types.
        """
        return "admin" not in self.scopes and self.scopes.intersection(scopes) == {"work"}


UNRESTRICTED: Final = Principal("", frozenset(SCOPES), None)
"""The principal used for every request when access control is off."""


class Permission(NamedTuple):
    """The rights that an endpoint requires.

    The token needs one of `scopes`. If `cluster` is set, it must also be valid for all tenants. If `open` is set, no token is
    needed.
    """

    scopes: tuple[str, ...] = ()
    cluster: bool = True
    open: bool = False

    def check(self, principal: Principal) -> None:
        """Raises ForbiddenError if the caller lacks a required scope or is bound to a tenant when it must not be."""
        if self.open:
            return
        held = principal.scopes
        if held.isdisjoint(self.scopes) and "admin" not in held:
            required = self.scopes or ("admin",)
            detail = f"the token lacks the scope {' or '.join(required)}. Use a token that has this scope"
            if principal.person:
                where = "all tenants" if principal.tenant is None else f"the tenant {principal.tenant}"
                detail = (
                    f"your role for {where} lacks the scope {' or '.join(required)}. Choose a tenant in which you have another "
                    "role, or ask an administrator"
                )
            raise ForbiddenError(detail, code="missing_scope", scopes=required)
        if self.cluster and principal.tenant is not None:
            raise ForbiddenError(
                "this request needs a token for all tenants, but the token is bound to one tenant. Use a token whose "
                "tenant is '*'",
                code="wrong_tenant",
            )

    @property
    def is_audited(self) -> bool:
        """Whether requests are audited. Only requests that need the `operate` or `admin` scope are."""
        return not self.open and {"operate", "admin"}.issuperset(self.scopes)


ADMIN_ONLY: Final = Permission()
"""The default permission of a route: the `admin` scope for all tenants."""


class Token(msgspec.Struct):
    """The stored form of a token."""

    hash: str
    scopes: list[str]
    tenant: str
    expires_at: datetime | None = None
    requests_per_s: int | None = None
    fleet: str = ""
    task_types: list[str] = []
    person: str | None = None
    knows_log_scope: bool = False
    """False for a token from a release in which `read` included the Raft log."""

    @property
    def inherits_log_scope(self) -> bool:
        """Such a token keeps that right, so that a mirror survives the upgrade."""
        has_read_everything = "read" in self.scopes and "admin" not in self.scopes and self.tenant == ALL_TENANTS
        return has_read_everything and not self.knows_log_scope and self.person is None


class Grant(NamedTuple):
    """The rights of a verified token.

    `expires` is a Unix time in seconds, or infinity if the token never expires. A `requests_per_s` of 0 means no rate limit.
    """

    principal: Principal
    expires: float = float("inf")
    requests_per_s: int = 0


_decode: Final = msgspec.json.Decoder(Token).decode


def new_token() -> tuple[str, str]:
    """Returns a new (id, token) pair. The token is shown to the user only once; afterwards it is referred to by its id."""
    token_id = secrets.token_hex(6)
    return token_id, f"tq_{token_id}_{secrets.token_hex(20)}"


def token_id(token: str) -> str | None:
    """Returns the id embedded in a token, or None if the string is not in the token format."""
    match = _TOKEN.fullmatch(token)
    return match.group(1) if match else None


def digest(token: str) -> str:
    """Returns the hash that is stored in place of the token."""
    return hashlib.sha256(token.encode()).hexdigest()


def tenant_of(name: str) -> str | None:
    """Converts a token's tenant name to `Principal.tenant`, which is None for all tenants."""
    return None if name == ALL_TENANTS else name


def known_scopes(names: Iterable[str]) -> frozenset[str]:
    """Returns the scopes in `names` that this release supports. Unknown scopes are dropped, so they allow nothing."""
    return frozenset("work" if name == LIMITED_WORK else name for name in names) & frozenset(SCOPES)


def _is_limit_consistent(scopes: Collection[str], task_types: Collection[str]) -> bool:
    """Checks that a token's task type limit is consistent with its scopes.

    A token with `work:limited` must list task types and must have neither `work` nor `admin`. Any other token must list none.
    """
    if LIMITED_WORK in scopes:
        return bool(task_types) and "work" not in scopes and "admin" not in scopes
    return not task_types


def grant_from_document(name: str, token_digest: str, document: bytes) -> Grant | None:
    """Returns the rights in the token document stored under the id `name`, or None if it is unreadable or its hash differs."""
    try:
        stored = _decode(document)
    except msgspec.DecodeError:
        return None
    if not stored.tenant or not compare_digest(token_digest, stored.hash):
        return None
    if not _is_limit_consistent(stored.scopes, stored.task_types):
        return None
    expires = float("inf") if stored.expires_at is None else stored.expires_at.timestamp()
    scopes = known_scopes([*stored.scopes, "log"] if stored.inherits_log_scope else stored.scopes)
    task_types = frozenset(stored.task_types)
    principal = Principal(name, scopes, tenant_of(stored.tenant), stored.fleet or name, task_types, stored.person or "")
    return Grant(principal, expires, stored.requests_per_s or 0)


def grant_from_claims(claims: Mapping[str, Any]) -> Grant:
    """Returns the rights granted by the verified claims of a JWT.

    `scope` is a space-separated list (RFC 8693 §4.2), and `tenant` is a tenant name or `*`. `task_types` and `fleet` are
    optional. Raises UnauthorizedError if a claim is missing or malformed.
    """
    scope = claims.get("scope")
    tenant = claims.get("tenant")
    subject = claims.get("sub", "")
    if not isinstance(scope, str) or not isinstance(tenant, str) or not tenant:
        raise UnauthorizedError(
            "the JWT must have the string claims 'scope' and 'tenant'. Add them in your identity provider", code="invalid_token"
        )
    name = f"jwt:{subject}"[:255]
    scopes = scope.split()
    fleet = claims.get("fleet", name)
    task_types = claims.get("task_types", [])
    if not isinstance(fleet, str) or not 0 < len(fleet) <= 255 or not fleet.isprintable():
        raise UnauthorizedError(
            "the JWT claim 'fleet' (or 'sub', if there is no 'fleet') must be a string of 1 to 255 printable characters",
            code="invalid_token",
        )
    if not isinstance(task_types, list) or not all(isinstance(task_type, str) for task_type in task_types):
        raise UnauthorizedError("the JWT claim 'task_types' must be an array of strings", code="invalid_token")
    if not _is_limit_consistent(scopes, task_types):
        detail = (
            f"to limit a JWT to task types, give it both the claim 'task_types' and the scope {LIMITED_WORK}, and remove "
            "the scopes work and admin"
        )
        raise UnauthorizedError(detail, code="invalid_token")
    return Grant(Principal(name, known_scopes(scopes), tenant_of(tenant), fleet, frozenset(task_types)), float(claims["exp"]))


class RateLimiter:
    """Limits the request rate of one token on one node. It uses GCRA and allows a burst of one second's requests."""

    __slots__ = ("_due", "_step")

    def __init__(self, requests_per_s: int) -> None:
        self._step = 1 / requests_per_s
        self._due = 0.0

    def acquire(self, now: float) -> float:
        """Returns 0 if a request is allowed at `now` (monotonic seconds), or else the number of seconds to wait."""
        due = max(self._due, now) + self._step
        early = due - now - _BURST_S
        # The tolerance absorbs floating-point error from summing the intervals.
        if early > 1e-9:
            return early
        self._due = due
        return 0.0
