"""Limits how often requests may reach the identity provider, and rejects them if sign-in is not configured."""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Final

from taskquorum.errors import BusyError, NotFoundError
from taskquorum_server.auth import access
from taskquorum_server.auth.sign_in_settings import SignInSettings

if TYPE_CHECKING:
    from taskquorum_server.features.sign_in.provider import Provider

REQUESTS_PER_S: Final = 10
"""Maximum rate of sign-in requests on one node. All callers count together, because none of them has a token yet."""


class SignInGate:
    """Holds the identity provider, and limits the rate of sign-in requests. Use it only from the event loop's thread."""

    def __init__(self, settings: SignInSettings | None) -> None:
        self._provider: Provider | None = None
        self._limiter = access.RateLimiter(REQUESTS_PER_S)
        if settings is not None:
            from taskquorum_server.features.sign_in import provider

            self._provider = provider.Provider(settings)

    def admit(self) -> Provider:
        """Returns the provider. Raises NotFoundError if sign-in is off, and BusyError above the rate limit."""
        if self._provider is None:
            raise NotFoundError(
                "sign-in is not configured on this node. Use a token, or set oidc_issuer (docs/operations/sign-in.md)",
                code="sign_in_off",
            )
        if wait_s := self._limiter.acquire(time.monotonic()):
            raise BusyError(
                f"this node accepts {REQUESTS_PER_S} sign-in requests a second. Try again in a moment",
                code="rate_limited",
                retry_after_s=math.ceil(wait_s),
            )
        return self._provider
