"""JWTs of an external identity provider, verified with its public keys.

What always holds: the type of the key fixes the algorithm, never the token; a token without an expiry, or for another audience,
is rejected. Providers rotate keys and publish the next one beside the current one: the file may hold several, and is reloaded
when it changes (`refresh`).
"""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any, Final, NamedTuple

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from taskquorum.common.tls import plain
from taskquorum.errors import ConfigError, UnauthorizedError
from taskquorum_server.auth import access
from taskquorum_server.auth.access import Grant

AUDIENCE: Final = "taskquorum"
"""What `aud` must name, so that a token for another service of the same key is of no use here."""
LEEWAY_S: Final = 5
"""How far the clocks of two machines may be apart."""
RSA_BITS_MIN: Final = 2048
KEYS_MAX: Final = 32
_PEM: Final = re.compile(rb"-----BEGIN ([A-Z ]+)-----.*?-----END \1-----", re.DOTALL)


class _Key(NamedTuple):
    key: Any
    algorithm: str
    kid: str | None
    """Its name in a JWK set; None for one from a PEM file, which is tried with every token."""


class JwtKeys:
    """Public keys, RSA (RS256), P-256 (ES256) or Ed25519 (EdDSA): in PEM, one after the other, or a JWK set (RFC 7517)."""

    def __init__(self, file: Path) -> None:
        """Raises ConfigError for a file that holds none of them."""
        self._file = file
        self.refresh()

    def refresh(self) -> None:
        """Reloads the file. Raises ConfigError and keeps the previous keys when it is not valid."""
        try:
            data = plain(self._file.read_bytes())
            keys = _load_jwk_set(data) if data.lstrip().startswith(b"{") else _load_pem(data)
        except OSError as error:
            raise ConfigError(f"--jwt-key: {self._file} cannot be read: {error.strerror}") from error
        except (ValueError, jwt.PyJWTError) as error:
            raise ConfigError(f"--jwt-key: {self._file} is neither a public key in PEM nor a JWK set") from error
        if not keys or len(keys) > KEYS_MAX or not all(key.algorithm for key in keys):
            raise ConfigError(
                f"--jwt-key: {self._file}: 1 to {KEYS_MAX} keys, each RSA of {RSA_BITS_MIN} bits or more, P-256 or Ed25519"
            )
        self._keys = keys

    def grant(self, token: str) -> Grant:
        """What a token allows. Raises UnauthorizedError."""
        options: Any = {"require": ["exp", "aud"]}
        problem: jwt.PyJWTError = jwt.InvalidSignatureError("no known key made its signature")
        try:
            kid = jwt.get_unverified_header(token).get("kid")
            for key, algorithm, name in self._keys:
                if name is not None and kid is not None and name != kid:
                    continue
                try:
                    claims = jwt.decode(token, key, algorithms=[algorithm], audience=AUDIENCE, leeway=LEEWAY_S, options=options)
                except (jwt.InvalidSignatureError, jwt.InvalidAlgorithmError) as error:
                    problem = error
                    continue
                grant = access.grant_from_claims(claims)
                return grant._replace(expires=grant.expires + LEEWAY_S)
        except jwt.PyJWTError as error:
            problem = error
        raise UnauthorizedError(f"JWT rejected: {problem}"[:200], code="invalid_token") from problem


def _load_pem(data: bytes) -> list[_Key]:
    found = [load_pem_public_key(block.group(0)) for block in _PEM.finditer(data)]
    return [_Key(key, _algorithm(key), None) for key in found or [load_pem_public_key(data)]]


def _load_jwk_set(data: bytes) -> list[_Key]:
    """Those of a JWK set that are for signatures: login services keep others beside them."""
    items = [item for item in json.loads(data).get("keys", ()) if item.get("use", "sig") == "sig"]
    keys = [(jwt.PyJWK(item).key, item.get("kid")) for item in items]
    return [_Key(key, _algorithm(key), kid) for key, kid in keys if _algorithm(key)]


def _algorithm(key: Any) -> str:
    """The only algorithm for this kind of key; "" for an unsupported key."""
    if isinstance(key, rsa.RSAPublicKey) and key.key_size >= RSA_BITS_MIN:
        return "RS256"
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1):
        return "ES256"
    return "EdDSA" if isinstance(key, ed25519.Ed25519PublicKey) else ""
