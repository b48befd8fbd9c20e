"""Fuzzes JWTs and their key files. Only a token with a valid signature may be accepted, and all else is rejected cleanly."""

import base64
import json
from contextlib import suppress

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from taskquorum.errors import ConfigError, UnauthorizedError
from taskquorum_server.auth.jwt_keys import AUDIENCE, JwtKeys
from tests.fuzz.inputs import dispatch, join, scratch_file

WORDS = (b".", b"=", b'"none"', b'"HS256"', b'"crit"', b'"b64"', b"Infinity", b"NaN", b"-----BEGIN PUBLIC KEY-----")
_KEY = Ed25519PrivateKey.from_private_bytes(bytes(32))
_PEM = _KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
_KEYS = JwtKeys(scratch_file(_PEM), ["a"])
_HEADER = b'{"alg":"EdDSA","typ":"JWT","kid":"a"}'
_CLAIMS = json.dumps(
    {"aud": AUDIENCE, "exp": 2**33, "nbf": 1, "iat": 1, "iss": "a", "sub": "a", "scope": "read work", "tenant": "a"}
).encode()


def seeds() -> list[bytes]:
    key = {"kty": "OKP", "crv": "Ed25519", "use": "sig", "kid": "a", "x": _encoded(_KEY.public_key().public_bytes_raw())}
    return [
        join("claims", _CLAIMS),
        join("header", _HEADER),
        join("token", _signed(_HEADER, _CLAIMS).encode()),
        join("keys", {"keys": [key]}),
        join("keys", _PEM),
    ]


def check(data: bytes) -> None:
    with suppress(UnauthorizedError):
        dispatch(data, {"claims": _claims, "header": _header, "token": _token, "keys": _key_file})


def _claims(claims: bytes) -> None:
    grant = _KEYS.grant(_signed(_HEADER, claims))
    assert grant.expires > 0
    grant.principal.id.encode()  # The id is written to the audit log, and the tenant to commands.
    (grant.principal.tenant or "").encode()


def _header(header: bytes) -> None:
    _KEYS.grant(_signed(header, _CLAIMS))


def _token(token: bytes) -> None:
    _KEYS.grant(token.decode("latin-1"))
    assert token.decode().rpartition(".")[0] == _signed(_HEADER, _CLAIMS).rpartition(".")[0], "a forged token was accepted"


def _key_file(content: bytes) -> None:
    with suppress(ConfigError):
        JwtKeys(scratch_file(content), ["a"]).grant(_signed(_HEADER, _CLAIMS))


def _signed(header: bytes, claims: bytes) -> str:
    message = f"{_encoded(header)}.{_encoded(claims)}"
    return f"{message}.{_encoded(_KEY.sign(message.encode()))}"


def _encoded(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).decode().rstrip("=")
