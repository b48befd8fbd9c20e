"""Handlers for signing in and out. Signing in exchanges the identity provider's authorization code for a token."""

from __future__ import annotations

import logging
from collections.abc import Coroutine
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

import msgspec

from taskquorum.errors import NotFoundError, ProblemError
from taskquorum_server.auth import access
from taskquorum_server.features.sign_in.gate import SignInGate
from taskquorum_server.features.sign_in.people import Person, person_of
from taskquorum_server.features.sign_in.schema import SignedIn, SignInCode, SignInStart
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.http.caller import until
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

if TYPE_CHECKING:
    from taskquorum_server.features.sign_in.provider import Provider

LOG = logging.getLogger("taskquorum.access")

LIFETIME: Final = timedelta(hours=8)
_NO_STORE: Final = b"Cache-Control: no-store\r\n"
_code: Final = msgspec.json.Decoder(SignInCode)


async def start(call: Call, gate: SignInGate) -> None:
    """Returns the provider's authorization address and the values that a browser sends there."""
    provider = gate.admit()
    url = await call.in_task(_logged(provider.authorization_url()))
    settings = provider.settings
    call.object(SignInStart(url, settings.client_id, settings.redirect_url, settings.scopes), extra=_NO_STORE)


async def finish(call: Call, gate: SignInGate) -> None:
    """Redeems the provider's code, and returns a token that lasts eight hours and names the person."""
    code = call.decode(_code)
    provider = gate.admit()
    await call.catch_up()  # A code works only once, so it is not redeemed unless the cluster has a quorum.
    person = await call.in_task(_logged(_person(provider, code)))

    (name, token), now, tenant = access.new_token(), datetime.now(UTC), person.tenant_for(code.tenant)
    shown = SignedIn(name, token, person.name, sorted(person.scopes[tenant]), tenant, sorted(person.scopes), now + LIFETIME)
    stored = {field: getattr(shown, field) for field in ("scopes", "tenant", "expires_at", "person")}
    stored |= {"hash": access.digest(token), "requests_per_s": None, "note": "", "created_by": "sign-in", "created_at": now}
    put = cmd.PutDocument("token", stored, name=name, condition=cmd.KeyCondition(absent=True))
    record = cmd.Audit(
        access.tenant_of(tenant) or "", name, "POST /sign-in", subject=name, detail=person.subject, person=person.name, commands=1
    )
    outcome: Outcome = (await until(lambda then: call.node.propose((put, record), then, call.fail)))[0]
    if outcome.refusal:
        raise problems.from_outcome(outcome)
    call.object(shown, outcome.revision, 201, _NO_STORE)


def sign_out(call: Call) -> None:
    """Revokes the request's own token, which must come from a sign-in."""
    if not call.principal.person:
        raise NotFoundError(
            "this token does not come from a sign-in. An administrator can revoke it with DELETE /api/v1/tokens/{id}"
        )
    name = call.principal.id
    record = call.audit_record(call.tenant or "", "DELETE /sign-in", name, "", commands=1)
    call.node.propose(
        (cmd.DeleteDocument("token", name=name), record),
        lambda outcomes: call.object({"revision": outcomes[0].revision}, outcomes[0].revision),
        call.fail,
    )


async def _person(provider: Provider, code: SignInCode) -> Person:
    settings = provider.settings
    return person_of(await provider.claims(code, (settings.name_claim, settings.roles_claim)), settings)


async def _logged[T](work: Coroutine[Any, Any, T]) -> T:
    try:
        return await work
    except ProblemError as problem:
        LOG.warning("%s", problem.detail)
        raise
