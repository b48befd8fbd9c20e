"""Tests JWTs issued by a login service and verified with its public key."""

import base64
import hashlib
import hmac
import json
from pathlib import Path
from typing import Any, NamedTuple

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from taskquorum.errors import ConfigError, UnauthorizedError
from taskquorum_server.auth import access
from taskquorum_server.auth.jwt_keys import LEEWAY_S, JwtKeys

GOOD = {"scope": "submit read", "tenant": "a", "aud": "taskquorum", "exp": 4_000_000_000, "sub": "ann", "iss": "login"}


class Signer(NamedTuple):
    key: Any
    public: bytes
    keys: JwtKeys


def signer(directory: Path, key: Any) -> Signer:
    public = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    (directory / "key.pem").write_bytes(public)
    return Signer(key, public, JwtKeys(directory / "key.pem", [GOOD["iss"]]))


@pytest.fixture
def ann(tmp_path: Path) -> Signer:
    return signer(tmp_path, ed25519.Ed25519PrivateKey.generate())


def test_a_valid_jwt_grants_its_claims(tmp_path: Path) -> None:
    kinds = {"EdDSA": ed25519.Ed25519PrivateKey.generate(), "ES256": ec.generate_private_key(ec.SECP256R1())}
    kinds["RS256"] = rsa.generate_private_key(65537, 2048)
    for algorithm, key in kinds.items():
        found = signer(tmp_path, key).keys.grant(jwt.encode(GOOD, key, algorithm))
        assert found.principal == access.Principal("jwt:ann", frozenset({"submit", "read"}), "a", fleet="jwt:ann")
        assert found.expires == 4_000_000_000 + LEEWAY_S


@pytest.mark.parametrize(
    "change", [{"exp": None}, {"exp": 1}, {"aud": None}, {"aud": "other"}, {"tenant": None}, {"nbf": 3_999_999_999}]
)
def test_an_invalid_jwt_is_rejected(ann: Signer, change: dict[str, Any]) -> None:
    claims = {name: value for name, value in {**GOOD, **change}.items() if value is not None}
    with pytest.raises(UnauthorizedError):
        ann.keys.grant(jwt.encode(claims, ann.key, "EdDSA"))


@pytest.mark.parametrize("algorithm", ["none", "HS256"])
def test_the_token_does_not_choose_the_algorithm(ann: Signer, algorithm: str) -> None:
    """The token is either unsigned, or signed with the public key used as a shared secret."""

    def part(value: bytes) -> str:
        return base64.urlsafe_b64encode(value).rstrip(b"=").decode()

    signed = f"{part(json.dumps({'alg': algorithm}).encode())}.{part(json.dumps(GOOD).encode())}"
    mac = hmac.new(ann.public, signed.encode(), hashlib.sha256).digest() if algorithm == "HS256" else b""
    with pytest.raises(UnauthorizedError):
        ann.keys.grant(f"{signed}.{part(mac)}")


def test_weak_and_unsupported_keys_are_rejected(tmp_path: Path) -> None:
    for key in (rsa.generate_private_key(65537, 1024), ec.generate_private_key(ec.SECP384R1())):
        with pytest.raises(ConfigError, match="--jwt-key"):
            signer(tmp_path, key)
    for content in (b"", b"secret"):
        (tmp_path / "key.pem").write_bytes(content)
        with pytest.raises(ConfigError, match="--jwt-key"):
            JwtKeys(tmp_path / "key.pem", [GOOD["iss"]])


def test_keys_can_be_rotated_while_old_tokens_stay_valid(tmp_path: Path) -> None:
    """A token is valid for as long as its key is in the key file, which can hold PEM keys or a JWK set."""
    old, new = ed25519.Ed25519PrivateKey.generate(), ec.generate_private_key(ec.SECP256R1())
    first = signer(tmp_path, old)
    tokens = [jwt.encode(GOOD, old, "EdDSA", {"kid": "1"}), jwt.encode(GOOD, new, "ES256", {"kid": "2"})]
    counts = lambda: [_counts(first.keys, token) for token in tokens]  # noqa: E731
    assert counts() == [True, False]
    pem = new.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    published = [
        {**jwt.get_algorithm_by_name(name).to_jwk(key.public_key(), as_dict=True), "kid": kid, "use": "sig"}
        for key, kid, name in ((old, "1", "EdDSA"), (new, "2", "ES256"))
    ]
    file = tmp_path / "key.pem"
    for data, expected in (
        (first.public + pem, [True, True]),
        (pem, [False, True]),
        (json.dumps({"keys": published}).encode(), [True, True]),
        (pem.decode().encode("utf-16"), [False, True]),
        (json.dumps({"keys": published[:1]}).encode("utf-16"), [True, False]),
    ):
        file.write_bytes(data)
        first.keys.refresh()
        assert counts() == expected
    file.write_text("{")
    with pytest.raises(ConfigError, match="neither"):
        first.keys.refresh()
    assert counts() == [True, False], "the previous keys must stay in use"


def _counts(keys: JwtKeys, token: str) -> bool:
    try:
        return bool(keys.grant(token))
    except UnauthorizedError:
        return False


def test_only_the_listed_issuers_are_accepted(ann: Signer, tmp_path: Path) -> None:
    keys = JwtKeys(tmp_path / "key.pem", ["https://old.example.org", "https://login.example.org"])
    assert keys.grant(jwt.encode(GOOD | {"iss": "https://login.example.org"}, ann.key, "EdDSA")).principal.tenant == "a"
    for claims in (GOOD, GOOD | {"iss": "https://login.example"}):
        with pytest.raises(UnauthorizedError, match="jwt_issuer"):
            keys.grant(jwt.encode(claims, ann.key, "EdDSA"))


def test_a_jwt_is_limited_to_task_types_only_in_a_form_that_earlier_releases_refuse(ann: Signer) -> None:
    limited = GOOD | {"scope": "work:limited", "task_types": ["paint"], "fleet": "painters"}
    principal = ann.keys.grant(jwt.encode(limited, ann.key, "EdDSA")).principal
    assert (principal.scopes, principal.task_types, principal.fleet) == ({"work"}, {"paint"}, "painters")
    scopes = [{"scope": scope} for scope in ("work", "work work:limited", "admin work:limited")]
    for change in (*scopes, {"task_types": []}, {"task_types": "paint"}, {"fleet": ""}):
        with pytest.raises(UnauthorizedError):
            ann.keys.grant(jwt.encode(limited | change, ann.key, "EdDSA"))


def test_keys_of_unknown_types_are_skipped(ann, tmp_path):
    known = jwt.algorithms.OKPAlgorithm.to_jwk(ann.key.public_key(), as_dict=True)
    (file := tmp_path / "keys.json").write_text(json.dumps({"keys": [{"kty": "AKP", "alg": "ML-DSA-44"}, known]}))
    assert _counts(JwtKeys(file, [GOOD["iss"]]), jwt.encode(GOOD, ann.key, "EdDSA"))
