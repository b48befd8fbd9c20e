"""Decides from verified claims who a person is, and which rights they get. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from taskquorum.errors import ForbiddenError
from taskquorum_server.auth.access import ALL_TENANTS
from taskquorum_server.auth.sign_in_settings import SignInSettings

NAME_BYTES_MAX: Final = 255
"""Maximum size of a person's name. The audit log would cut a longer one, which could then equal another person's."""


class Person(NamedTuple):
    """A person who may sign in. `scopes` maps each tenant for which they can get a token, or `*`, to that token's scopes."""

    name: str
    subject: str
    scopes: dict[str, frozenset[str]]

    def tenant_for(self, wanted: str | None) -> str:
        """Returns the tenant of the person's new token, which is `wanted` if `scopes` lists it.

        Otherwise, it is `*` if they have a role for all tenants, or else their first tenant by name, preferring one that they may
        read.
        """
        readable = min(self.scopes, key=lambda tenant: (self.scopes[tenant].isdisjoint(("read", "admin")), tenant))
        return next(tenant for tenant in (wanted, ALL_TENANTS, readable) if tenant in self.scopes and tenant is not None)


def claim(claims: Mapping[str, Any], name: str) -> Any:
    """Returns a claim, or None. If no claim has the whole name, its dots select nested fields, as in `realm_access.roles`."""
    if name in claims:
        return claims[name]
    value: Any = claims
    for part in name.split("."):
        value = value.get(part) if isinstance(value, dict) else None
    return value


def person_of(claims: Mapping[str, Any], settings: SignInSettings) -> Person:
    """Returns the person's name and scopes. Raises ForbiddenError if the claims have no usable name or no role."""
    name = claim(claims, settings.name_claim)
    if not isinstance(name, str) or not name.strip() or len(name.encode(errors="replace")) > NAME_BYTES_MAX:
        raise ForbiddenError(
            f"the provider sent no name of 1 to {NAME_BYTES_MAX} bytes in the claim {settings.name_claim!r}. Ask an "
            "administrator to check your account and the settings oidc_name_claim and oidc_scopes",
            code="no_name",
        )
    name = name.encode(errors="replace").decode()
    verified = claims.get("email_verified")
    has_unverified_role = settings.roles_claim == "email" and verified not in (True, "true")
    if has_unverified_role or (settings.name_claim == "email" and verified in (False, "false")):
        raise ForbiddenError(
            f"the provider has not verified the email address of {name}. Verify it there, and sign in again", code="no_name"
        )
    granted: dict[str, frozenset[str]] = {}
    for value in _role_names(claims, settings.roles_claim, name):
        if role := settings.roles.get(value):
            granted[role.tenant] = granted.get(role.tenant, frozenset()) | role.scopes
    if not granted:
        raise ForbiddenError(
            f"{name} has no role in this cluster, because no value of the claim {settings.roles_claim!r} is listed in "
            "oidc_roles. Ask an administrator for a role",
            code="no_role",
        )
    # Keep each tenant's scopes separate, so that a role in one tenant grants nothing in another.
    everywhere = granted.get(ALL_TENANTS, frozenset())
    scopes = {
        tenant: own | everywhere
        for tenant, own in granted.items()
        if tenant == ALL_TENANTS or not (own <= everywhere or "admin" in everywhere)
    }
    return Person(name, str(claims["sub"]), scopes)


def _role_names(claims: Mapping[str, Any], roles_claim: str, person: str) -> list[str]:
    values = claim(claims, roles_claim)
    if values is None:
        # Detect a person who is in too many groups. Microsoft Entra ID then omits the claim, and lists it in `_claim_names` with
        # a reference to another API.
        is_overage = roles_claim in (claims.get("_claim_names") or ())
        cause = "they are in too many groups" if is_overage else "they have no roles there, or oidc_scopes lacks a scope"
        raise ForbiddenError(
            f"{person} has no role in this cluster, because the provider sent no claim {roles_claim!r}. The usual cause is that "
            f"{cause}. Ask an administrator to check the provider and oidc_roles_claim",
            code="no_role",
        )
    return [value for value in (values if isinstance(values, list | dict) else [values]) if isinstance(value, str)]
