"""Authenticates requests by their token.

What always holds:

* A verified token is cached under its hash and revalidated after FRESH_S: a revoked or expired one stops working by then, for its
  waiting and streaming calls too.
* A token that is unknown here is looked up again after a read index: it may have just been created through another node.
* No token is logged, returned, or cached for longer than FRESH_S.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Mapping
from hmac import compare_digest
from typing import TYPE_CHECKING, Final, Protocol

from taskquorum.common.tls import trusting
from taskquorum.errors import BusyError, UnauthorizedError
from taskquorum_server.auth import access
from taskquorum_server.auth.access import (
    Grant,
    Permission,
    Principal,
    RateLimiter,
)

if TYPE_CHECKING:
    from taskquorum_server.config import Config
    from taskquorum_server.http.call import Call
    from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.access")

FRESH_S: Final = 0.25
"""How long a verified token is cached."""
TOKENS_CACHED_MAX: Final = 10_000
TOKENS_SWEPT_MAX: Final = 500
"""Tokens revalidated in one sweep, four times a second: with more than 2,000 that have waiting calls on one node, a revoked
one may keep working for more than a second."""
_CHALLENGE: Final = b'WWW-Authenticate: Bearer realm="taskquorum"\r\n'
_INVALID: Final = b'WWW-Authenticate: Bearer realm="taskquorum", error="invalid_token"\r\n'
_NO_GRANT: Final = Grant(Principal("", frozenset(), ""))
_ADMIN: Final = Grant(Principal("admin", frozenset(access.SCOPES), None))

Document = Callable[[str, str, str], tuple[int, bytes | None, int]]
"""`_native.Node.document`"""


class JwtVerifier(Protocol):
    """Verifies JWTs."""

    def grant(self, token: str) -> Grant: ...
    def refresh(self) -> None: ...


def _unknown() -> UnauthorizedError:
    return UnauthorizedError("the token is unknown, expired or revoked", code="invalid_token", headers=_INVALID)


class VerifiedToken:
    """A token that was verified, and the calls that wait by it."""

    __slots__ = ("_prune_at", "digest", "expires", "fresh_until", "name", "principal", "rate_limiter", "revision", "waiting")

    def __init__(self, digest: str, name: str, grant: Grant | None = None) -> None:
        self.digest = digest
        self.name = name
        """Id of its document; "" for the first administrator and for JWTs, whose grant is known at once."""
        self.revision = -1
        self.fresh_until = 0.0
        self.waiting: set[Call] = set()
        self._prune_at = 64
        self.apply(grant or _NO_GRANT)

    def apply(self, grant: Grant) -> None:
        self.principal = grant.principal
        self.expires = grant.expires
        self.rate_limiter = RateLimiter(grant.requests_per_s) if grant.requests_per_s else None

    def add_waiting(self, call: Call) -> None:
        """The call waits: it ends when the token does. It has an `on_gone` for as long as it does."""
        if len(self.waiting) >= self._prune_at:
            self.waiting = {call for call in self.waiting if call.request.on_gone is not None}
            self._prune_at = 2 * len(self.waiting) + 64
        self.waiting.add(call)


def configure_access(services: Services, config: Config) -> None:
    """Configures access control and TLS to other nodes. Raises ConfigError."""
    services.access = config.access
    if config.tls_cert is not None:
        services.peers_tls = trusting(config.tls_ca)
    if config.access == "tokens":
        services.authenticator = Authenticator(services.state.document, config.admin_token, _jwt_verifier(config))
        if not config.raft.loopback and config.tls_ca is None:
            LOG.warning(
                "no --tls-ca: the Raft port %s is not authenticated, only the cluster's nodes may be able to reach it",
                config.raft,
            )
    elif config.insecure:
        LOG.warning("--insecure: no access control, every client that reaches %s or %s has all rights", config.http, config.raft)


def _jwt_verifier(config: Config) -> JwtVerifier | None:
    if config.jwt_key is None:
        return None
    # Few need it, and it is slow to load.
    from taskquorum_server.auth.jwt_keys import JwtKeys

    return JwtKeys(config.jwt_key)


def _digests(admin_token: str) -> tuple[str, ...]:
    return tuple(access.digest(token) for token in admin_token.splitlines() if token)


class Authenticator:
    """The tokens that were used at one node; belongs to the event loop's thread."""

    def __init__(
        self,
        document: Document,
        admin_token: str,
        jwt_verifier: JwtVerifier | None = None,
        clock: Callable[[], float] = time.monotonic,
        wall: Callable[[], float] = time.time,
    ) -> None:
        """`admin_token` has the first administrator's, one a line, "" for none; `clock` and `wall` give seconds."""
        self._document = document
        self._admins = _digests(admin_token)
        self.jwt_verifier = jwt_verifier
        self._clock = clock
        self._wall = wall
        self._tokens: dict[str, VerifiedToken] = {}
        self._by_header: dict[str, VerifiedToken] = {}
        """By authorization header, which saves the hash for each request. Emptied by every sweep."""

    def set_admin_tokens(self, admin_token: str) -> None:
        """Replaces the tokens of the first administrator; calls that wait with an old one end with the next sweep."""
        self._admins = _digests(admin_token)

    def authenticate(self, call: Call, permission: Permission, final: bool = False) -> bool:
        """Sets the call's principal; False when the token is unknown here, and the caller must retry with `final` after a read
        index.

        Raises UnauthorizedError, ForbiddenError for a missing permission, BusyError above the token's rate.
        """
        entry = self._find(call.request.headers, final)
        if entry is None:
            return False
        if entry.rate_limiter is not None and (wait_s := entry.rate_limiter.acquire(self._clock())):
            raise BusyError("the token's requests_per_s is exceeded", code="rate_limited", retry_after_s=math.ceil(wait_s))
        permission.check(entry.principal)
        call.token_entry = entry
        call.principal = entry.principal
        return True

    def has_valid_token(self, headers: Mapping[str, str]) -> bool:
        """Whether the request has a valid token."""
        try:
            return self._find(headers, final=True) is not None
        except UnauthorizedError:
            return False

    def _find(self, headers: Mapping[str, str], final: bool) -> VerifiedToken | None:
        header = headers.get("authorization", "")
        entry = self._by_header.get(header)
        if entry is not None and self._clock() < entry.fresh_until:
            return entry
        if header[:7].lower() != "bearer ":
            raise UnauthorizedError("a token is needed: Authorization: Bearer tq_…", headers=_CHALLENGE)
        token = header[7:]
        digest = access.digest(token)
        entry = self._tokens.get(digest)
        if entry is None:
            entry = self._verify(token, digest, final)
        elif self._clock() >= entry.fresh_until:
            self._revalidate(entry)
        if entry is not None and len(self._by_header) < TOKENS_CACHED_MAX:
            self._by_header[header] = entry
        return entry

    def _verify(self, token: str, digest: str, final: bool) -> VerifiedToken | None:
        """Verifies a token that is not cached."""
        name = access.token_id(token)
        if self._is_admin(digest):
            entry = VerifiedToken(digest, "", _ADMIN)
        elif name is not None:
            entry = VerifiedToken(digest, name)
        elif self.jwt_verifier is not None and token.count(".") == 2:
            entry = VerifiedToken(digest, "", self.jwt_verifier.grant(token))
        else:
            raise _unknown()
        if not self._refresh(entry):
            if final:
                raise _unknown()
            return None
        if len(self._tokens) >= TOKENS_CACHED_MAX:
            now = self._clock()
            self._tokens = {
                cached.digest: cached for cached in self._tokens.values() if cached.waiting or now < cached.fresh_until
            }
        self._tokens[digest] = entry
        return entry

    def _refresh(self, entry: VerifiedToken) -> bool:
        """Updates a cached token from its document; False when there is none.

        Raises UnauthorizedError when the document is another token's, or the token has expired.
        """
        if entry.name:
            _, text, revision = self._document("token", "", entry.name)
            if text is None:
                return False
            if revision != entry.revision:
                grant = access.grant_from_document(entry.name, entry.digest, text)
                if grant is None:
                    raise _unknown()
                entry.apply(grant)
                entry.revision = revision
        elif entry.principal is _ADMIN.principal and not self._is_admin(entry.digest):
            raise _unknown()
        left_s = entry.expires - self._wall()
        if left_s <= 0:
            raise _unknown()
        entry.fresh_until = self._clock() + min(FRESH_S, left_s)
        return True

    def _is_admin(self, digest: str) -> bool:
        # All are compared, so that the time taken reveals nothing.
        return sum(compare_digest(digest, admin) for admin in self._admins) > 0

    def _revalidate(self, entry: VerifiedToken) -> None:
        """Revalidates a cached token. Raises UnauthorizedError when it is no longer valid, and ends the calls that wait with
        it."""
        try:
            if not self._refresh(entry):
                raise _unknown()
        except UnauthorizedError as problem:
            del self._tokens[entry.digest]
            waiting, entry.waiting = entry.waiting, set()
            for call in waiting:
                call.revoke(problem)
            raise

    def sweep(self) -> None:
        """Ends calls that wait with an invalid token: to be called every FRESH_S."""
        self._by_header.clear()
        now = self._clock()
        stale = [entry for entry in self._tokens.values() if entry.waiting and now >= entry.fresh_until]
        stale.sort(key=lambda entry: entry.fresh_until)
        for entry in stale[:TOKENS_SWEPT_MAX]:
            try:
                self._revalidate(entry)
            except UnauthorizedError:
                continue
