"""Decides whether a request is the same as an earlier one with its idempotency key or task id.

Two requests are the same if their bodies are the same JSON value. Rows from before machine version 8 hold a hash of the body's
bytes instead. When the state machine reports a mismatch, which changes nothing, the command is therefore proposed once more with
that hash.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from taskquorum.errors import InvalidError, OutcomeUnknownError, ProblemError
from taskquorum_server._http import json_digest
from taskquorum_server._native import Refusal
from taskquorum_server.http import problems
from taskquorum_server.http.bodies import strip_bom
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Failed, OnOutcomes, Outcome, Propose
from taskquorum_server.process.turns import paced

if TYPE_CHECKING:
    from taskquorum_server.http.call import Call

IDEMPOTENCY_KEY_MAX: Final = 255
_MISMATCHES: Final = frozenset({Refusal.IDEMPOTENCY_MISMATCH, Refusal.EXISTS})


class Hashed(NamedTuple):
    """A command that has a `body_hash` field, together with the request body to hash."""

    command: Any
    text: bytes
    context: bytes = b""
    """Additional bytes that identify the request, such as an id from its path."""


def idempotency_key(call: Call) -> str:
    """Returns the header `Idempotency-Key`, or "" if the request has none. Raises InvalidError for an unusable key."""
    key: str | None = call.request.headers.get("idempotency-key")
    return "" if key is None else checked_key(key, "Idempotency-Key")


def checked_key(key: str, field: str) -> str:
    """Returns an idempotency key that the client sent as `field`. Raises InvalidError for an unusable key."""
    if not key.strip() or len(key) > IDEMPOTENCY_KEY_MAX or not key.isprintable():
        detail = f"{field} must have 1 to {IDEMPOTENCY_KEY_MAX} printable characters, got {key[:100]!r}"
        raise InvalidError(f"{detail}. Use a valid key, or leave it out", field=field)
    return key


def body_hash(text: bytes, context: bytes = b"") -> str:
    """Returns a hash of 32 hexadecimal digits that does not depend on field order, white space or escapes."""
    return json_digest(strip_bom(text), context)


def bytes_hash(text: bytes, context: bytes = b"") -> str:
    """Returns the hash from before machine version 8, which covers the bytes exactly as they were sent."""
    return hashlib.blake2b((context + text).strip(b" \t\r\n"), digest_size=16).hexdigest()


def with_both_hashes(propose: Propose, hashed: Callable[[int], Iterable[Hashed]]) -> Propose:
    """Wraps `propose` so that a retry is recognized whichever way the original request's body was hashed.

    If a command is rejected as a mismatch, it is proposed again with `bytes_hash`. `hashed` takes a command's position and
    returns its hashed parts.
    """

    def propose_first(commands: Sequence[cmd.Command], then: OnOutcomes, failed: Failed) -> None:
        def on_first(outcomes: list[Outcome]) -> None:
            again = [at for at, outcome in enumerate(outcomes) if outcome.refusal in _MISMATCHES]
            if not again:
                then(outcomes)
                return

            def on_second(seconds: list[Outcome]) -> None:
                for at, second in zip(again, seconds, strict=True):
                    outcomes[at] = second
                then(outcomes)

            for position in paced(again):
                for command, text, context in paced(hashed(position)):
                    command.body_hash = bytes_hash(text, context)
            on_failure = failed if len(again) == len(commands) else lambda problem: failed(partly_done(problem))
            propose([commands[at] for at in again], on_second, on_failure)

        propose(commands, on_first, failed)

    return propose_first


def propose(call: Call, hashed: Hashed, then: Callable[[Outcome], None]) -> None:
    """Works like `Call.propose` for a command that may have an idempotency key, and sets its `body_hash`."""
    if not hashed.command.idempotency_key:
        call.propose(hashed.command, then)
        return

    def applied(outcomes: Sequence[Outcome]) -> None:
        if outcomes[0].refusal:
            raise problems.from_outcome(outcomes[0])
        then(outcomes[0])

    propose_and_report(call, hashed, applied)


def propose_and_report(call: Call, hashed: Hashed, then: OnOutcomes) -> None:
    """Works like `propose`, but also passes a rejection to `then`."""
    hashed.command.body_hash = body_hash(hashed.text, hashed.context)
    with_both_hashes(call.propose_all, lambda _: (hashed,))((hashed.command,), then, call.fail)


def partly_done(problem: ProblemError) -> ProblemError:
    """Returns the error for a request that failed with `problem` after some of its commands had been applied."""
    return OutcomeUnknownError(
        f"only some items were submitted before an error occurred ({problem.code}). Retry with the same ids or idempotency keys"
    )
