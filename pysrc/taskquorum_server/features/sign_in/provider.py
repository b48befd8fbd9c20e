"""Talks to the OpenID Connect provider: finds its endpoints, redeems a code, and verifies the ID token.

No response is cached, so a key that the provider has added or withdrawn takes effect at the next sign-in. Requests go only to the
configured issuer and to the endpoints that it publishes. This module is imported only if sign-in is on, because it loads slowly.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import logging
import ssl
from collections.abc import AsyncIterator, Collection
from typing import Any, Final
from urllib.parse import quote, urlsplit

import aiohttp
import jwt
import msgspec

from taskquorum.errors import ConfigError, ProblemError, UnauthorizedError
from taskquorum_server.auth.jwt_keys import KEYS_MAX, load_jwk_set, verified_claims
from taskquorum_server.auth.sign_in_settings import DISCOVERY_PATH, SignInSettings, is_protected_url
from taskquorum_server.features.sign_in.people import claim
from taskquorum_server.features.sign_in.schema import SignInCode

LOG = logging.getLogger("taskquorum.access")

TIMEOUT_S: Final = 10
"""Time allowed for all requests to the provider that one request to the node causes."""
OPTIONAL_TIMEOUT_S: Final = 3
"""Time allowed for a request to the UserInfo endpoint that the sign-in can do without."""
RESPONSE_BYTES_MAX: Final = 1 << 20
LEEWAY_S: Final = 60
"""Allowed difference between the clocks of this node and the provider."""
_ISSUER_ALIASES: Final = {"https://accounts.google.com": "accounts.google.com"}
"""Maps an issuer to another name that its ID tokens may use for it. Google's tokens may omit `https://`."""
_BASIC: Final = "client_secret_basic"
_POST: Final = "client_secret_post"
_CLIENT_ERRORS: Final = ("invalid_client", "unauthorized_client", "invalid_request")
"""The errors with which providers reject a secret that was sent by the wrong method."""


class _Endpoints(msgspec.Struct):
    """The provider's metadata (OpenID Connect Discovery, section 3)."""

    issuer: str
    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None = None
    token_endpoint_auth_methods_supported: list[str] | None = None
    claims_supported: Any = None
    """A list of names. It is only a hint, so another type does not make the metadata invalid."""


def _provider_error(what: str) -> ProblemError:
    return ProblemError(what, status=502, code="provider_error")


def _rejected(why: str) -> UnauthorizedError:
    return UnauthorizedError(f"{why}. Sign in again", code="sign_in_failed")


class Provider:
    """The configured provider. Its methods raise ProblemError 502 if it is unreachable or does not match the settings."""

    def __init__(self, settings: SignInSettings) -> None:
        self.settings = settings
        self._accepted_method = _BASIC
        """The method of client authentication that the provider accepted last. It is tried first."""

    async def authorization_url(self) -> str:
        async with self._connected() as (_, endpoints):
            return endpoints.authorization_endpoint

    async def claims(self, code: SignInCode, wanted: Collection[str]) -> dict[str, Any]:
        """Redeems a code and returns the verified claims about the person. Raises UnauthorizedError for an invalid sign-in.

        If the ID token lacks one of the `wanted` claims, the claims of the provider's UserInfo endpoint are added. If `email`
        is wanted, a missing `email_verified` also comes from there, because Okta reports it nowhere else.
        """
        async with self._connected() as (session, endpoints):
            tokens = await self._redeem(session, endpoints, code)
            claims = self._verify(tokens["id_token"], await _document(session, endpoints.jwks_uri), endpoints.issuer, code.nonce)
            access_token = tokens.get("access_token")
            lacks_verification = "email" in wanted and claims.get("email_verified") is None
            userinfo: dict[str, Any] = {}
            if any(claim(claims, name) is None for name in wanted):
                userinfo = await _userinfo(session, endpoints, access_token, claims["sub"])
                claims = userinfo | claims
            elif lacks_verification:
                userinfo = await _userinfo_for_verification(session, endpoints, access_token, claims["sub"])
            if lacks_verification:
                claims["email_verified"] = userinfo.get("email_verified")
            return claims

    @contextlib.asynccontextmanager
    async def _connected(self) -> AsyncIterator[tuple[aiohttp.ClientSession, _Endpoints]]:
        issuer = self.settings.issuer
        try:
            async with (
                asyncio.timeout(TIMEOUT_S),
                aiohttp.ClientSession(trust_env=urlsplit(issuer).scheme == "https") as session,
            ):
                yield session, self._endpoints(await _document(session, issuer.rstrip("/") + DISCOVERY_PATH))
        except TimeoutError as error:
            raise _provider_error(f"the provider {issuer} did not respond within {TIMEOUT_S} seconds. Try again later") from error
        except ssl.SSLCertVerificationError as error:
            raise _provider_error(
                f"the node does not trust the certificate of {issuer}. For a private CA, set SSL_CERT_FILE on the nodes"
            ) from error
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise _provider_error(
                f"the provider {issuer} cannot be reached ({type(error).__name__}). Try again later, or check oidc_issuer"
            ) from error

    def _endpoints(self, document: dict[str, Any]) -> _Endpoints:
        try:
            endpoints = msgspec.convert(document, _Endpoints)
        except msgspec.ValidationError as error:
            raise _provider_error(f"the provider's metadata is invalid: {error}. Check oidc_issuer") from error
        if endpoints.issuer.rstrip("/") != self.settings.issuer.rstrip("/"):
            raise _provider_error(
                f"the provider's issuer is {endpoints.issuer[:200]!r}, not {self.settings.issuer!r}. Correct oidc_issuer"
            )
        for url in (endpoints.authorization_endpoint, endpoints.token_endpoint, endpoints.jwks_uri, endpoints.userinfo_endpoint):
            if url is not None and not is_protected_url(url):
                raise _provider_error(f"the provider's endpoint {url[:200]!r} does not use HTTPS. Correct the provider's address")
        return endpoints

    async def _redeem(self, session: aiohttp.ClientSession, endpoints: _Endpoints, code: SignInCode) -> dict[str, Any]:
        settings = self.settings
        form = {
            "grant_type": "authorization_code",
            "code": code.code,
            "code_verifier": code.verifier,
            "redirect_uri": settings.redirect_url,
        }
        try:
            secret = settings.client_secret()
        except ConfigError as error:
            raise _provider_error("the node cannot read its oidc_client_secret_file. Check that file") from error
        if secret is None:
            form["client_id"] = settings.client_id
            status, tokens = await _request(session, "POST", endpoints.token_endpoint, data=form)
        else:
            status, tokens = await self._post_with_secret(session, endpoints, form, secret)
        if status == 200 and isinstance(tokens.get("id_token"), str):
            return tokens
        reason = f"{tokens.get('error_description') or tokens.get('error') or 'it sent no ID token'}"[:300].rstrip(".")
        if tokens.get("error") == "invalid_grant":
            raise _rejected(f"the provider did not accept the code, which may have expired or been used ({reason})")
        advice = "Try again later" if status >= 500 else "Check oidc_client_id, oidc_client_secret_file and oidc_redirect_url"
        raise _provider_error(f"the provider responded with status {status} ({reason}). {advice}")

    async def _post_with_secret(
        self, session: aiohttp.ClientSession, endpoints: _Endpoints, form: dict[str, str], secret: str
    ) -> tuple[int, dict[str, Any]]:
        """Sends a form to the token endpoint, and returns the status and the JSON object of the response.

        The metadata lists the provider's methods of authentication, but not the one for which this client is registered. If the
        provider rejects the client, the other method is therefore tried. If it rejects both, the first response is returned.
        """
        client_id = self.settings.client_id
        rejections = []
        for method in self._secret_methods(endpoints):
            fields = dict(form)
            headers = {}
            if method == _BASIC:
                credentials = f"{quote(client_id, safe='')}:{quote(secret, safe='')}"  # RFC 6749, section 2.3.1
                headers["Authorization"] = f"Basic {base64.b64encode(credentials.encode()).decode()}"
            else:
                fields |= {"client_id": client_id, "client_secret": secret}
            status, tokens = await _request(session, "POST", endpoints.token_endpoint, data=fields, headers=headers)
            is_client_accepted = status == 200 or tokens.get("error") == "invalid_grant"
            is_client_rejected = status == 401 or tokens.get("error") in _CLIENT_ERRORS
            if not is_client_rejected:
                if is_client_accepted:
                    self._accepted_method = method
                return status, tokens
            rejections.append((status, tokens))
        return rejections[0]

    def _secret_methods(self, endpoints: _Endpoints) -> list[str]:
        """Returns the methods of sending the client's secret, in the order in which to try them."""
        supported = endpoints.token_endpoint_auth_methods_supported or [_BASIC, _POST]
        if _BASIC not in supported:
            return [_POST]
        if _POST not in supported:
            return [_BASIC]
        return [_BASIC, _POST] if self._accepted_method == _BASIC else [_POST, _BASIC]

    def _verify(self, token: str, key_set: dict[str, Any], issuer: str, nonce: str) -> dict[str, Any]:
        """Validates an ID token as OpenID Connect Core requires in section 3.1.3.7."""
        try:
            keys = load_jwk_set(msgspec.json.encode(key_set))
        except TypeError, AttributeError:
            keys = []
        if not 0 < len(keys) <= KEYS_MAX:
            raise _provider_error(f"the provider must publish 1 to {KEYS_MAX} keys for RS256, ES256 or EdDSA. Check its keys")
        client_id = self.settings.client_id
        try:
            claims = verified_claims(token, keys, "that the provider publishes", client_id, LEEWAY_S)
        except jwt.PyJWTError as error:
            raise _rejected(f"the ID token is invalid: {str(error)[:200].rstrip('.')}") from error
        if claims.get("iss") not in (issuer, _ISSUER_ALIASES.get(issuer, issuer)):
            raise _rejected(f"the ID token comes from the issuer {claims.get('iss')!r:.200}")
        has_other_audiences = claims["aud"] not in (client_id, [client_id])
        if claims.get("azp", None if has_other_audiences else client_id) != client_id:
            raise _rejected("the ID token was issued to another client")
        if claims.get("nonce") != nonce:
            raise _rejected("the ID token belongs to another sign-in (the nonce differs)")
        if not claims.get("sub") or "iat" not in claims:
            raise _rejected("the ID token lacks the claim sub or iat")
        return claims


async def _userinfo(
    session: aiohttp.ClientSession, endpoints: _Endpoints, access_token: str | None, subject: str
) -> dict[str, Any]:
    """Returns the UserInfo claims about `subject`. They are empty if there is no such endpoint, or if it rejects the token."""
    url = endpoints.userinfo_endpoint
    if not url:
        return {}
    status, claims = await _request(session, "GET", url, headers={"Authorization": f"Bearer {access_token}"})
    if status >= 500 or status == 429:
        raise _provider_error(f"{url} responded with status {status}. Try again later")
    return claims if status == 200 and claims.get("sub") == subject else {}


async def _userinfo_for_verification(
    session: aiohttp.ClientSession, endpoints: _Endpoints, access_token: str | None, subject: str
) -> dict[str, Any]:
    """Returns the UserInfo claims when only `email_verified` is missing.

    An outage of the endpoint fails the sign-in only if the provider declares that claim. Other providers may never send it, and
    their endpoint may be on a host that the nodes cannot reach.
    """
    is_declared = isinstance(endpoints.claims_supported, list) and "email_verified" in endpoints.claims_supported
    if is_declared:
        return await _userinfo(session, endpoints, access_token, subject)
    try:
        async with asyncio.timeout(OPTIONAL_TIMEOUT_S):
            return await _userinfo(session, endpoints, access_token, subject)
    except (ProblemError, aiohttp.ClientError, OSError, ValueError) as error:
        LOG.warning(
            "the sign-in continues without the claim email_verified, because the request to %s failed (%s). Check that the nodes "
            "can reach that address",
            endpoints.userinfo_endpoint,
            error.detail if isinstance(error, ProblemError) else type(error).__name__,
        )
        return {}


async def _document(session: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    status, document = await _request(session, "GET", url)
    if status != 200 or not document:
        advice = "Try again later" if status >= 500 else "Check oidc_issuer"
        raise _provider_error(f"{url} responded with status {status} instead of a JSON document. {advice}")
    return document


async def _request(session: aiohttp.ClientSession, method: str, url: str, **options: Any) -> tuple[int, dict[str, Any]]:
    """Returns the status and the JSON object of a response. The object is empty if the response has none."""
    # Do not follow redirects, which could send the client's secret to another server.
    async with session.request(method, url, allow_redirects=False, **options) as response:
        body = bytearray()
        async for piece in response.content.iter_any():
            body += piece
            if len(body) > RESPONSE_BYTES_MAX:
                raise _provider_error(f"the response of {url} has more than {RESPONSE_BYTES_MAX >> 20} MiB. Check oidc_issuer")
    try:
        return response.status, msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return response.status, {}
