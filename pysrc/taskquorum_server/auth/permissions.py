"""The permissions that routes require. docs/operations/access.md lists the permission of every route.

A route without a permission requires `admin` for all tenants. `admin` includes every scope, but no other scope includes another.
Tokens with `submit` or `work` may also read objects by id without having `read`. The ids cannot be guessed, so this only gives
them access to objects that they already know, such as their own tasks.
"""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.access import Permission


def own_tenant(*scopes: str) -> Permission:
    """Returns a permission for tokens of any tenant. Each token sees only its own tenant's data."""
    return Permission(scopes, cluster=False)


def all_tenants(*scopes: str) -> Permission:
    """Returns a permission that needs a token for all tenants, for routes that read or change cluster-wide objects."""
    return Permission(scopes)


OPEN: Final = Permission(open=True)
SUBMITS = own_tenant("submit")
WORKS = own_tenant("work")
READS = own_tenant("read")
OPERATES = own_tenant("operate")
SHARES: Final = own_tenant("submit", "work")
"""The permission for shared data, which both clients and agents may write."""
LOOKS: Final = own_tenant("read", "submit", "work")
