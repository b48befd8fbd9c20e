"""Verifies JWTs from an external identity provider against the provider's public keys.

The algorithm is determined by the key's type, never by the token. Tokens without an expiry or for another audience are rejected.
To support key rotation, the key file may hold several keys and is reloaded when it changes (see `refresh`).
"""

from __future__ import annotations

import functools
import json
import logging
import re
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from taskquorum.common.tls import plain
from taskquorum.errors import ConfigError, UnauthorizedError
from taskquorum_server.auth import access
from taskquorum_server.auth.access import Grant

AUDIENCE: Final = "taskquorum"
"""The required value of the `aud` claim. It keeps out tokens that were signed with the same key for another service."""
LEEWAY_S: Final = 5
"""Allowed clock skew between this node and the identity provider, in seconds."""
RSA_BITS_MIN: Final = 2048
KEYS_MAX: Final = 32
_PEM: Final = re.compile(rb"-----BEGIN ([A-Z ]+)-----.*?-----END \1-----", re.DOTALL)


class Key(NamedTuple):
    key: Any
    algorithm: str
    kid: str | None
    """The key's id in a JWK set. None for a key from a PEM file, which is tried for every token."""


class JwtKeys:
    """The public keys that verify JWTs, loaded from concatenated PEM blocks or a JWK set (RFC 7517).

    Supported key types are RSA (RS256), P-256 (ES256) and Ed25519 (EdDSA).
    """

    def __init__(self, file: Path, issuers: Collection[str]) -> None:
        """The claim `iss` must equal one of `issuers`. Raises ConfigError for a file without a usable key."""
        self._file = file
        self._issuers = tuple(issuers)
        self.refresh()

    def refresh(self) -> None:
        """Reloads the file. Raises ConfigError and keeps the previous keys when it is not valid."""
        try:
            data = plain(self._file.read_bytes())
            keys = load_jwk_set(data) if data.lstrip().startswith(b"{") else _load_pem(data)
        except OSError as error:
            raise ConfigError(
                f"--jwt-key: cannot read {self._file}: {error.strerror}. Check the path and the file's permissions"
            ) from error
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError, UnsupportedAlgorithm, jwt.PyJWTError) as error:
            # The libraries trust the file's structure, so a malformed one can raise any of these.
            raise ConfigError(
                f"--jwt-key: {self._file} is neither a public key in PEM nor a JWK set. Save your identity provider's "
                "public keys in one of these formats"
            ) from error
        if not keys or len(keys) > KEYS_MAX or not all(key.algorithm for key in keys):
            raise ConfigError(
                f"--jwt-key: {self._file} must contain 1 to {KEYS_MAX} keys, each of type RSA (at least {RSA_BITS_MIN} "
                "bits), P-256 or Ed25519"
            )
        self._keys = keys

    def grant(self, token: str) -> Grant:
        """Verifies a JWT and returns its rights. Raises UnauthorizedError."""
        try:
            claims = verified_claims(token, self._keys, "in the node's --jwt-key file", AUDIENCE, LEEWAY_S)
            if claims.get("iss") not in self._issuers:
                raise jwt.InvalidIssuerError(f"the node's setting jwt_issuer does not list the issuer {claims.get('iss')!r}")
        except jwt.PyJWTError as problem:
            raise UnauthorizedError(
                f"JWT rejected: {str(problem)[:186].rstrip('.')}. Get a new token from your identity provider, or check the "
                "node's JWT settings"[:200],
                code="invalid_token",
            ) from problem
        grant = access.grant_from_claims(claims)
        return grant._replace(expires=grant.expires + LEEWAY_S)


def verified_claims(token: str, keys: Sequence[Key], source: str, audience: str, leeway_s: int) -> dict[str, Any]:
    """Returns a JWT's claims if its signature, audience and expiry are valid. Raises PyJWTError.

    `source` says in the error where the keys come from.
    """
    options: Any = {"require": ["exp", "aud"]}
    problem: jwt.PyJWTError = jwt.InvalidSignatureError(f"it was not signed with any key {source}")
    kid = jwt.get_unverified_header(token).get("kid")
    for key, algorithm, name in keys:
        if name is None or kid is None or name == kid:
            try:
                return jwt.decode(token, jwt.Key.load(key, algorithm), audience=audience, leeway=leeway_s, options=options)
            except (jwt.InvalidSignatureError, jwt.InvalidAlgorithmError) as error:
                problem = error
    raise problem


def _load_pem(data: bytes) -> list[Key]:
    found = [load_pem_public_key(block.group(0)) for block in _PEM.finditer(data)]
    return [Key(key, _algorithm(key), None) for key in found or [load_pem_public_key(data)]]


def load_jwk_set(data: bytes) -> list[Key]:
    """Returns the signing keys of a JWK set. Identity providers also publish keys for other uses, which are skipped."""
    items = [item for item in json.loads(data).get("keys", ()) if item.get("use", "sig") == "sig"]
    keys = []
    for item in items:
        try:
            keys.append((jwt.PyJWK(item).key, item.get("kid")))
        except jwt.PyJWTError, UnsupportedAlgorithm, ValueError, TypeError, KeyError:  # See RFC 7517, section 5.
            _log_unusable(f"{item.get('kid')!r:.100}")
    return [Key(key, _algorithm(key), kid) for key, kid in keys if _algorithm(key)]


@functools.lru_cache(maxsize=KEYS_MAX)
def _log_unusable(key_id: str) -> None:
    logging.getLogger("taskquorum.auth").warning(
        "the JWT key %s is skipped, because it is malformed or of an unknown type", key_id
    )


def _algorithm(key: Any) -> str:
    """Returns the only algorithm accepted for this key, or "" if the key is not supported."""
    if isinstance(key, rsa.RSAPublicKey) and key.key_size >= RSA_BITS_MIN:
        return "RS256"
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1):
        return "ES256"
    return "EdDSA" if isinstance(key, ed25519.Ed25519PublicKey) else ""
