"""Writes the cluster's settings. The retention limits and the currency change only if the request names them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import UNSET

from taskquorum.common.money import DEFAULT_CURRENCY
from taskquorum.errors import BusyError, PreconditionFailedError
from taskquorum_server.features.documents.schema import Retention, Settings, SettingsShown
from taskquorum_server.features.state.keys import condition, show
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.http.put_bodies import decode_put
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

RETRIES_MAX: Final = 8

_decoder: Final = msgspec.json.Decoder(Settings)


class _Kept(msgspec.Struct):
    retention: dict[str, int | None] = {}
    currency: str = DEFAULT_CURRENCY


def put(call: Call) -> None:
    """Replaces the settings, and responds with the stored version."""
    body = decode_put(call, _decoder, SettingsShown)
    given_condition = condition(call)

    def write(retries_left: int) -> None:
        _, text, revision = call.state.document("settings", "", "")
        kept = msgspec.json.decode(text, type=_Kept) if text and revision else _Kept()
        # The kept values must still be current when the write is applied, so the write is always conditional.
        unchanged = cmd.KeyCondition(revision=revision) if revision else cmd.KeyCondition(absent=True)
        is_unconditional = given_condition is None or (call.matches_any and revision > 0)
        command = cmd.PutDocument(
            "settings", _completed(body, kept), condition=unchanged if is_unconditional else given_condition
        )

        def ended(outcomes: Sequence[Outcome]) -> None:
            if not outcomes[0].refusal:
                current_revision, stored, own_revision = call.state.document("settings", "", "")
                show(call, stored or b"{}", current_revision, own_revision, 201 if outcomes[0].key_version == 1 else 200)
                return
            problem = problems.from_outcome(outcomes[0])
            if not (is_unconditional and isinstance(problem, PreconditionFailedError)):
                raise problem
            if not retries_left:
                raise BusyError("other clients keep changing the settings. Retry the request", retry_after_s=1)
            write(retries_left - 1)

        call.propose_all((command,), ended, call.fail)

    call.node.await_read_index(lambda: write(RETRIES_MAX), call.fail)


def _completed(body: Settings, kept: _Kept) -> Settings:
    """Returns the document to store. It omits a limit that the request resets, so that the state machine's default applies."""
    named = {} if body.retention is UNSET else msgspec.to_builtins(body.retention)
    limits = {name: value for name, value in (kept.retention | named).items() if value is not None}
    keeps_currency = body.currency is UNSET and kept.currency != DEFAULT_CURRENCY
    return msgspec.structs.replace(
        body, retention=Retention(**limits) if limits else UNSET, currency=kept.currency if keeps_currency else body.currency
    )
