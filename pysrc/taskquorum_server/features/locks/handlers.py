"""Locks: acquired, waited for without polling, renewed and released with the token of the grant.

What always holds: a client that disconnects before the answer keeps neither its place in the queue nor the lock.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec import UNSET, Struct

from taskquorum.errors import ConflictError, InvalidError, OutcomeUnknownError
from taskquorum_server.features.locks.schema import TTL_MS_DEFAULT, LockAcquire, LockToken
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import lists
from taskquorum_server.http.call import Call, call_once
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome, guarded

LEADER_SLACK_S: Final = 2.0
"""The leader ends waits. One that has not ended so long after its time limit fails here, as there is no leader."""

_acquire: Final = msgspec.json.Decoder(LockAcquire)
_token: Final = msgspec.json.Decoder(LockToken)


class _LockOutcome(Struct):
    """The outcome of a command on a lock."""

    token: int
    expires_in_ms: int
    asked: int


_outcome_decoder: Final = msgspec.json.Decoder(_LockOutcome)


def lock_owner(body: LockAcquire | LockToken, at: str) -> cmd.LockOwner | None:
    """The owner as the command has it; None when the body names none. Raises InvalidError unless it is a name alone or an
    attempt alone."""
    if body.owner is not UNSET:
        if body.task_id is not UNSET or body.epoch is not UNSET:
            raise InvalidError("either owner, or task_id and epoch", field=f"{at}/owner")
        return cmd.LockOwner(body.owner)
    if body.task_id is UNSET and body.epoch is UNSET:
        return None
    if body.task_id is UNSET or body.epoch is UNSET:
        missing = "task_id" if body.task_id is UNSET else "epoch"
        raise InvalidError(f"the field {missing!r} is missing", code="missing_field", field=f"{at}/{missing}")
    return cmd.LockOwner(task_id=body.task_id, epoch=body.epoch)


def acquire_command(tenant: str, name: str, body: LockAcquire, at: str = "") -> cmd.AcquireLock:
    """The command for a body that stands at `at` in the request's. Raises InvalidError with the field."""
    owner = lock_owner(body, at)
    if owner is None:
        raise InvalidError("a lock has an owner, or task_id and epoch", code="missing_field", field=f"{at}/owner")
    ttl_ms = body.ttl_ms if body.ttl_ms is not UNSET else (TTL_MS_DEFAULT if owner.name else 0)
    shared = body.mode == "shared"
    return cmd.AcquireLock(tenant, name, owner, ttl_ms, body.wait_ms, shared, body.order, body.priority, body.policy)


def grant_answer(outcome: Outcome) -> dict[str, Any]:
    """The answer to an owner that has acquired the lock."""
    lock = _outcome_decoder.decode(outcome.lock or b"{}")
    return {"token": lock.token, "expires_in_ms": lock.expires_in_ms or None, "revision": outcome.revision}


class _PendingAcquire:
    """One acquire, from the request to its answer."""

    def __init__(self, call: Call, command: cmd.AcquireLock) -> None:
        self._call = call
        self._command = command
        self._tenant, self._name = command.tenant, command.name
        self._client_left = False
        self._request_id = 0
        self._cleanup: list[Callable[[], None]] = []
        call.request.on_gone = self._leave

    def begin(self) -> None:
        self._call.propose(self._command, self._applied)

    def _applied(self, outcome: Outcome) -> None:
        lock = _outcome_decoder.decode(outcome.lock or b"{}")
        self._request_id = lock.asked
        if self._client_left:
            # A late replay must not end the hold that the first request got.
            if not outcome.replayed:
                self._leave()
        elif lock.token:
            self._granted(lock.token, lock.expires_in_ms, outcome.revision)
        else:
            self._wait()

    def _wait(self) -> None:
        ended = call_once(self._ended)
        node = self._call.services.node
        self._cleanup.append(node.watch_lock(self._request_id, ended))
        # The wait may have ended before the watch began.
        turn = node.native.lock_turn(self._tenant, self._name, self._request_id)
        if turn != 0:
            ended(max(0, turn))
            return
        self._cleanup.append(self._call.call_later(self._command.wait_ms / 1000 + LEADER_SLACK_S, lambda: ended(None)))

    def _ended(self, token: int | None) -> None:
        self._end()
        guarded(self._answer, self._call.fail, token)

    def _answer(self, token: int | None) -> None:
        if token is None:
            raise OutcomeUnknownError("no leader has ended the wait: ask again as the same owner")
        if token:
            self._granted(token, self._command.ttl_ms, token)
            return
        revision, text = self._call.services.state.lock(self._tenant, self._name)
        holders = msgspec.json.decode(text)["holders"]
        holder = holders[0] if holders else None
        raise ConflictError("the lock was not free in time", code="lock_held", holder=holder, revision=revision)

    def _granted(self, token: int, expires_in_ms: int, revision: int) -> None:
        self._end()
        self._call.object({"token": token, "expires_in_ms": expires_in_ms or None, "revision": revision}, revision)

    def _end(self) -> None:
        self._call.request.on_gone = None
        while self._cleanup:
            self._cleanup.pop()()

    def _leave(self) -> None:
        """The client has disconnected and would never release the lock. If the command fails, the wait or hold ends by its
        time limit."""
        self._client_left = True
        self._end()
        if self._request_id:
            command = cmd.LeaveLock(self._tenant, self._name, self._request_id)
            self._call.services.node.propose((command,), lambda outcomes: None, lambda problem: None)


def acquire(call: Call) -> None:
    """Acquires the lock for its owner, after `wait_ms` at the latest."""
    body = call.decode(_acquire)
    _PendingAcquire(call, acquire_command(call.query.get("tenant", DEFAULT_TENANT), call.name("name"), body)).begin()


def renew(call: Call) -> None:
    """The lock lasts its whole time again."""

    def applied(outcome: Outcome) -> None:
        call.object(grant_answer(outcome), outcome.revision)

    _with_token(call, cmd.RenewLock, applied)


def release(call: Call) -> None:
    """The lock goes to the next in the queue."""

    def applied(outcome: Outcome) -> None:
        lock = _outcome_decoder.decode(outcome.lock or b"{}")
        call.object({"token": lock.token, "revision": outcome.revision}, outcome.revision)

    _with_token(call, cmd.ReleaseLock, applied)


def _with_token(call: Call, command: type[cmd.RenewLock] | type[cmd.ReleaseLock], applied: Callable[[Outcome], None]) -> None:
    body, tenant = call.decode(_token), call.query.get("tenant", DEFAULT_TENANT)
    call.propose(command(tenant, call.name("name"), body.token, lock_owner(body, "")), applied)


def get(call: Call) -> None:
    """The lock with its holders and its queue."""
    name, tenant = call.name("name"), call.query.get("tenant", DEFAULT_TENANT)

    def show() -> None:
        revision, text = call.services.state.lock(tenant, name)
        call.json(text, revision)

    call.read(show)


def listing(call: Call) -> None:
    """Locks that are held, by name."""
    lists.answer(call, call.services.state.locks, {"tenant": call.query.get("tenant", DEFAULT_TENANT)})
