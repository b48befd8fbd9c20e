"""Reads and checks the `oidc_*` settings, which turn on sign-in through OpenID Connect (docs/operations/sign-in.md)."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Final, Literal
from urllib.parse import urlsplit

import msgspec
from msgspec import Meta, Struct

from taskquorum.common.protocol import TENANT_BYTES_MAX
from taskquorum.errors import ConfigError
from taskquorum_server.settings.config_file import read_text

SETTINGS: Final = (
    "oidc_issuer", "oidc_client_id", "oidc_client_secret_file", "oidc_redirect_url", "oidc_scopes", "oidc_name_claim",
    "oidc_roles_claim", "oidc_roles",
)  # fmt: skip
_REQUIRED: Final = ("oidc_issuer", "oidc_client_id", "oidc_redirect_url", "oidc_roles")
DISCOVERY_PATH: Final = "/.well-known/openid-configuration"


class Role(Struct, forbid_unknown_fields=True, frozen=True):
    """The rights that one value of the roles claim grants. `tenant` is a tenant's name, or `*` for all tenants."""

    scopes: Annotated[frozenset[Literal["submit", "work", "read", "operate", "metrics", "log", "admin"]], Meta(min_length=1)]
    tenant: Annotated[str, Meta(min_length=1)]


@dataclass(frozen=True, kw_only=True)
class SignInSettings:
    """The `oidc_*` settings without their prefix."""

    issuer: str
    client_id: str
    redirect_url: str
    roles: Mapping[str, Role]
    client_secret_file: Path | None = None
    scopes: str = "openid email profile"
    name_claim: str = "email"
    roles_claim: str = "groups"

    def client_secret(self) -> str | None:
        """Reads the client's secret, or returns None for a public client. Raises ConfigError."""
        file = self.client_secret_file
        try:
            secret = None if file is None else read_text(file).strip()
        except (OSError, ValueError) as error:
            raise ConfigError(
                f"--oidc-client-secret-file: {file} cannot be read: {error}. Check the path and its permissions."
            ) from error
        if secret is not None and len(secret.splitlines()) != 1:
            raise ConfigError(f"--oidc-client-secret-file: {file} must have one line, which holds only the client's secret")
        return secret


def sign_in_settings(settings: Mapping[str, Any]) -> SignInSettings | None:
    """Returns the sign-in settings among a node's settings, or None if there are none. Raises ConfigError."""
    given = {name: settings[name] for name in SETTINGS if settings.get(name)}
    if not given:
        return None
    if missing := [name for name in _REQUIRED if name not in given]:
        raise ConfigError(f"{_option(next(iter(given)))}: sign-in also needs {', '.join(missing)} (docs/operations/sign-in.md)")
    for name in ("oidc_issuer", "oidc_redirect_url"):
        if not is_protected_url(given[name]) or re.search(r"[?#@]", given[name]):
            raise ConfigError(
                f"{_option(name)}: must be an https:// URL without a query, a fragment or credentials. "
                "http:// is allowed only for a loopback address"
            )
    if given["oidc_issuer"].endswith(DISCOVERY_PATH):
        raise ConfigError(f"--oidc-issuer: got the URL of the discovery document. Remove {DISCOVERY_PATH} from its end")
    if not given["oidc_redirect_url"].endswith("/ui/"):
        raise ConfigError(
            f"--oidc-redirect-url: must be the dashboard's address, which ends in /ui/, got {given['oidc_redirect_url']!r}"
        )
    values = {name.removeprefix("oidc_"): value for name, value in given.items()}
    values["roles"] = _roles(given["oidc_roles"])
    if scopes := values.get("scopes"):
        words = " ".join(map(str, scopes)) if isinstance(scopes, list) else scopes
        values["scopes"] = " ".join(dict.fromkeys(["openid", *words.replace(",", " ").split()]))
    if "client_secret_file" in values:
        values["client_secret_file"] = Path(values["client_secret_file"])
    checked = SignInSettings(**values)
    checked.client_secret()
    return checked


def _option(setting: str) -> str:
    return "--" + setting.replace("_", "-")


def _roles(value: str | Mapping[str, Any]) -> dict[str, Role]:
    """Parses a TOML table, or the same table as JSON."""
    example = '{"support": {"scopes": ["read", "submit"], "tenant": "default"}}'
    try:
        table = msgspec.json.decode(value, type=dict[str, Any]) if isinstance(value, str) else value
    except msgspec.DecodeError as error:
        raise ConfigError(f"--oidc-roles: must be a JSON object such as {example}: {error}") from error
    if not table:
        raise ConfigError(f"--oidc-roles: nobody could sign in without a role. Add one, such as {example}")
    roles = {}
    for name, role in table.items():
        try:
            roles[name] = msgspec.convert(role, Role)
        except msgspec.ValidationError as error:
            raise ConfigError(
                f"--oidc-roles: the role {name!r} is invalid: {error}. A role has a list of scopes and a tenant, which is "
                '"*" for all tenants. In a TOML file, put quotes around a role\'s name if it has dots'
            ) from error
        if len(roles[name].tenant.encode()) > TENANT_BYTES_MAX:
            raise ConfigError(f"--oidc-roles: the tenant of the role {name!r} must have at most {TENANT_BYTES_MAX} bytes")
    return roles


def is_protected_url(url: str) -> bool:
    """Returns whether requests to a URL are safe from eavesdropping, because the URL uses HTTPS or points to this machine."""
    try:
        parts = urlsplit(url)
        if not parts.hostname or parts.port == 0 or re.search(r"\s", url):
            return False
        if parts.scheme != "http":
            return parts.scheme == "https"
        return parts.hostname == "localhost" or ipaddress.ip_address(parts.hostname).is_loopback
    except ValueError:
        return False
