"""What calls require of a token: each route names one of these, and docs/access.md lists them all.

A route that names none requires `admin` and all tenants. No scope includes another one, but `admin` includes all. What is read by
an unguessable id is open to `submit` and `work` too: their tokens know the ids of their own tasks.
"""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.access import Permission


def own_tenant(*scopes: str) -> Permission:
    """For tokens of any tenant, each of which sees its own."""
    return Permission(scopes, cluster=False)


def all_tenants(*scopes: str) -> Permission:
    """For tokens of all tenants: the call reads or changes cluster-wide objects."""
    return Permission(scopes)


OPEN: Final = Permission(open=True)
SUBMITS, WORKS, READS, OPERATES = own_tenant("submit"), own_tenant("work"), own_tenant("read"), own_tenant("operate")
SHARES: Final = own_tenant("submit", "work")
"""Clients and agents both write what they share."""
LOOKS: Final = own_tenant("read", "submit", "work")
