"""Authenticates requests by their bearer token.

Invariants:
* A verified token is cached under its hash and revalidated after FRESH_S. A revoked or expired token stops working within that
  time, including for long polls and streams that are already open.
* An unknown token is looked up again after a read index, because it may have just been created through another node.
* A token is never logged or returned, and is not cached for longer than FRESH_S.
"""

from __future__ import annotations

import logging
import math
import socket
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from hmac import compare_digest
from ssl import SSLContext
from typing import TYPE_CHECKING, Final, Protocol

from taskquorum.common.tls import trusting
from taskquorum.errors import BusyError, ProblemError, UnauthorizedError
from taskquorum_server.auth import access
from taskquorum_server.auth.access import (
    Grant,
    Permission,
    Principal,
    RateLimiter,
)
from taskquorum_server.auth.browsers import Browsers
from taskquorum_server.auth.sign_in_settings import SignInSettings
from taskquorum_server.node import restore

if TYPE_CHECKING:
    from taskquorum_server.settings.config import Config

LOG = logging.getLogger("taskquorum.access")

FRESH_S: Final = 0.25
"""How long a verified token is cached."""
TOKENS_CACHED_MAX: Final = 10_000
TOKENS_SWEPT_MAX: Final = 500
"""Maximum number of cached tokens that are checked again in one sweep. Sweeps run four times a second. If more than 2,000 tokens
have long polls or streams open on one node, a revoked token may therefore keep working for more than a second.
"""
_CHALLENGE: Final = b'WWW-Authenticate: Bearer realm="taskquorum"\r\n'
_INVALID: Final = b'WWW-Authenticate: Bearer realm="taskquorum", error="invalid_token"\r\n'
_NO_GRANT: Final = Grant(Principal("", frozenset(), ""))
_ADMIN: Final = Grant(Principal("admin", frozenset(access.SCOPES), None, fleet="admin"))

Document = Callable[[str, str, str], tuple[int, bytes | None, int]]
"""The signature of `_native.Node.document`."""


class JwtVerifier(Protocol):
    def grant(self, token: str) -> Grant: ...
    def refresh(self) -> None: ...


class Waiting(Protocol):
    """A request that waits or streams, and must end when its token becomes invalid."""

    @property
    def on_gone(self) -> Callable[[], None] | None: ...
    def revoke(self, problem: ProblemError) -> None: ...


def _unknown() -> UnauthorizedError:
    return UnauthorizedError(
        "the token is unknown, expired or revoked. Check it, or ask an administrator for a new token",
        code="invalid_token",
        headers=_INVALID,
    )


class VerifiedToken:
    """A verified token, together with the open requests that use it."""

    __slots__ = ("_prune_at", "digest", "expires", "fresh_until", "name", "principal", "rate_limiter", "revision", "waiting")

    def __init__(self, digest: str, name: str, grant: Grant | None = None) -> None:
        self.digest = digest
        self.name = name
        """The id of the token's document. Empty for the initial admin token and for JWTs, which have no document."""
        self.revision = -1
        self.fresh_until = 0.0
        self.waiting: set[Waiting] = set()
        self._prune_at = 64
        self.apply(grant or _NO_GRANT)

    def apply(self, grant: Grant) -> None:
        self.principal = grant.principal
        self.expires = grant.expires
        self.rate_limiter = RateLimiter(grant.requests_per_s) if grant.requests_per_s else None

    def add_waiting(self, call: Waiting) -> None:
        """Tracks a waiting request so that it can be closed when the token becomes invalid.

        A request counts as waiting for as long as its `on_gone` callback is set.
        """
        if len(self.waiting) >= self._prune_at:
            self.waiting = {call for call in self.waiting if call.on_gone is not None}
            self._prune_at = 2 * len(self.waiting) + 64
        self.waiting.add(call)


@dataclass
class AccessControl:
    """How one node checks its clients and the other nodes. The defaults turn access control off."""

    mode: str = "loopback"
    """The access mode (`Config.access`) that the cluster status reports."""
    browsers: Browsers = field(default_factory=Browsers)
    authenticator: Authenticator | None = None
    """Authenticates requests. None if access control is off."""
    has_mutual_tls: bool = False
    """Whether the nodes verify each other's certificates."""
    peers_tls: SSLContext | None = None
    """TLS context for requests to other nodes, or None without TLS."""
    sign_in: SignInSettings | None = None


def configure_access(config: Config, document: Document) -> AccessControl:
    """Configures access control and TLS for connections to other nodes. Raises ConfigError."""
    # Other nodes relay requests to the address that this node advertises, which can also have either of the last two names.
    members = (*config.cluster.values(), config.http.host, socket.gethostname())
    browsers = Browsers(config.access, config.allowed_hosts, members)
    control = AccessControl(config.access, browsers, None, config.tls_ca is not None)
    if config.tls_cert is not None:
        control.peers_tls = trusting(config.tls_ca)
    if config.access == "tokens":
        control.authenticator = Authenticator(document, config.admin_token, _jwt_verifier(config))
        control.sign_in = config.sign_in
    elif config.insecure:
        LOG.warning(
            "access control is off (--insecure): any client that can reach %s or %s has full access. Use tokens outside a "
            "trusted network",
            config.http,
            config.raft,
        )
    return control


def _jwt_verifier(config: Config) -> JwtVerifier | None:
    if config.jwt_key is None:
        return None
    # Imported here because the JWT libraries are slow to load and few deployments need them.
    from taskquorum_server.auth.jwt_keys import JwtKeys

    return JwtKeys(config.jwt_key, config.jwt_issuer)


def _digests(admin_token: str) -> tuple[str, ...]:
    return tuple(access.digest(token) for token in admin_token.splitlines() if token)


class Authenticator:
    """Verifies and caches the tokens used on one node. Use it only from the event loop's thread."""

    def __init__(
        self,
        document: Document,
        admin_token: str,
        jwt_verifier: JwtVerifier | None = None,
        clock: Callable[[], float] = time.monotonic,
        wall: Callable[[], float] = time.time,
    ) -> None:
        """`admin_token` holds the initial admin tokens, one per line, and may be empty. `clock` and `wall` return seconds."""
        self._document = document
        self._admins = _digests(admin_token)
        self.jwt_verifier = jwt_verifier
        self._clock = clock
        self._wall = wall
        self._tokens: dict[str, VerifiedToken] = {}
        self._by_header: dict[str, VerifiedToken] = {}
        """Tokens by Authorization header, which avoids hashing the token on every request. Each sweep clears this cache."""

    def set_admin_tokens(self, admin_token: str) -> None:
        """Replaces the initial admin tokens. Requests that are waiting with an old token are closed by the next sweep."""
        self._admins = _digests(admin_token)

    def authenticate(self, headers: Mapping[str, str], permission: Permission, final: bool = False) -> VerifiedToken | None:
        """Authenticates a request and returns its token.

        Returns None if this node does not know the token. The caller must then wait for a read index and retry with `final`.

        Raises:
            UnauthorizedError: The token is missing or invalid.
            ForbiddenError: The token lacks the permission.
            BusyError: The token has exceeded its rate limit.
        """
        entry = self.find(headers, final)
        if entry is None:
            return None
        if entry.rate_limiter is not None and (wait_s := entry.rate_limiter.acquire(self._clock())):
            raise BusyError(
                "the token has exceeded its rate limit. Send fewer requests, or use a token with a higher requests_per_s",
                code="rate_limited",
                retry_after_s=math.ceil(wait_s),
            )
        permission.check(entry.principal)
        return entry

    def find(self, headers: Mapping[str, str], final: bool) -> VerifiedToken | None:
        """Returns the request's token, or None if this node does not know it and `final` is false. Raises UnauthorizedError."""
        header = headers.get("authorization", "")
        entry = self._by_header.get(header)
        if entry is not None and self._clock() < entry.fresh_until:
            return entry
        if header[:7].lower() != "bearer ":
            raise UnauthorizedError(
                "this request needs a token. Send it in the header 'Authorization: Bearer tq_…'", headers=_CHALLENGE
            )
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
        """Updates a cached token from its stored document. Returns False if there is no such document.

        Raises UnauthorizedError if the stored hash differs or the token has expired.
        """
        if entry.name:
            _, text, revision = self._document("token", "", entry.name)
            if text is None:
                return False
            if revision != entry.revision:
                grant = access.grant_from_document(entry.name, entry.digest, text)
                if grant is None:
                    raise _unknown()
                self._check_not_restored(revision)
                entry.apply(grant)
                entry.revision = revision
        elif entry.principal is _ADMIN.principal and not self._is_admin(entry.digest):
            raise _unknown()
        left_s = entry.expires - self._wall()
        if left_s <= 0:
            raise _unknown()
        entry.fresh_until = self._clock() + min(FRESH_S, left_s)
        return True

    def _check_not_restored(self, revision: int) -> None:
        """A token from a backup may have been revoked since, so it works only once an administrator has kept it."""
        restored = restore.read(self._document)
        if restored.is_held and revision < restored.first_revision:
            raise restore.unconfirmed(
                "Until then, no token from the backup works. Use the token in a node's --admin-token-file, which `taskquorum "
                "token recover` can create, or sign in"
            )

    def _is_admin(self, digest: str) -> bool:
        # Compare against every admin token so that the timing does not reveal which one matched.
        return sum(compare_digest(digest, admin) for admin in self._admins) > 0

    def _revalidate(self, entry: VerifiedToken) -> None:
        """Revalidates a cached token. If it is no longer valid, closes its waiting requests and raises UnauthorizedError."""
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
        """Closes waiting requests whose token is no longer valid. Call this every FRESH_S seconds."""
        self._by_header.clear()
        now = self._clock()
        stale = [entry for entry in self._tokens.values() if entry.waiting and now >= entry.fresh_until]
        stale.sort(key=lambda entry: entry.fresh_until)
        for entry in stale[:TOKENS_SWEPT_MAX]:
            try:
                self._revalidate(entry)
            except UnauthorizedError:
                continue
