"""Decides which tenant and task types a request covers when it speaks for agents, as demand requests and publications do.

Such a request covers what an agent with the same token could work on.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from taskquorum.errors import ForbiddenError
from taskquorum_server.auth.access import ALL_TENANTS, tenant_of
from taskquorum_server.http import query
from taskquorum_server.http.call import Call

TENANT: Final = query.tenant("The tenant. Defaults to the token's tenant, or else to all tenants.")


def tenant_served(call: Call) -> str | None:
    """Returns the only tenant that the request covers, or None for all tenants."""
    return call.tenant or tenant_of(call.query.get("tenant", ALL_TENANTS))


def task_types_served(call: Call, requested: Collection[str], field: str) -> frozenset[str]:
    """Returns the requested task types, which default to those of the token. Raises ForbiddenError for a type that it lacks."""
    principal = call.principal
    if not principal.task_types or not principal.relies_on_work(call.scopes):
        return frozenset(requested)
    if refused := sorted(set(requested) - principal.task_types):
        raise ForbiddenError(
            f"the token is limited to task types other than {refused[0]!r}. Use a token that allows this type",
            code="wrong_task_type",
            field=field,
        )
    return frozenset(requested) or principal.task_types
