"""Handlers that acquire, renew and release locks. Waiting for a lock needs no polling.

A client that disconnects before the response loses both its place in the queue and the lock.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from taskquorum.errors import ConflictError, OutcomeUnknownError
from taskquorum_server.features.locks.commands import acquire_command, grant_answer, lock_owner, outcome_decoder
from taskquorum_server.features.locks.schema import LockAcquire, LockRelease, LockToken
from taskquorum_server.features.tasks.normalize import DEFAULT_TENANT
from taskquorum_server.http import lists
from taskquorum_server.http.call import Call, call_once
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome, guarded

LEADER_SLACK_S: Final = 2.0
"""Lock waits are normally timed out by the leader. If a wait is still open this many seconds after its timeout, the leader is
presumably unreachable, so this node fails the request itself.
"""

_acquire: Final = msgspec.json.Decoder(LockAcquire)
_token: Final = msgspec.json.Decoder(LockToken)
_release: Final = msgspec.json.Decoder(LockRelease)


class _PendingAcquire:
    """One request to acquire a lock, from its arrival until its response is sent."""

    def __init__(self, call: Call, command: cmd.AcquireLock) -> None:
        self._call = call
        self._command = command
        self._tenant = command.tenant
        self._name = command.name
        self._client_left = False
        self._request_id = 0
        self._cleanup: list[Callable[[], None]] = []
        call.request.on_gone = self._leave

    def begin(self) -> None:
        self._call.propose(self._command, self._applied)

    def _applied(self, outcome: Outcome) -> None:
        lock = outcome_decoder.decode(outcome.lock or b"{}")
        self._request_id = lock.asked
        if self._client_left:
            # The client has disconnected, so give up the lock. The exception is a retry of an earlier request: the lock then
            # belongs to that earlier request, whose client may still be using it.
            if not outcome.replayed:
                self._leave()
        elif lock.token:
            self._granted(lock.token, lock.expires_in_ms, outcome.revision)
        else:
            self._wait()

    def _wait(self) -> None:
        ended = call_once(self._ended)
        node = self._call.node
        self._cleanup.append(node.watch_lock(self._request_id, ended))
        applied_requests = self._call.lifetime.applied_requests
        applied_requests.add(self._call.request)
        self._cleanup.append(lambda: applied_requests.discard(self._call.request))
        # The wait may have ended before the watch was registered.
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
            raise OutcomeUnknownError(
                "no leader responded, so it is unknown whether the lock was granted. Retry with the same owner"
            )
        if token:
            self._granted(token, self._command.ttl_ms, token)
            return
        revision, text = self._call.state.lock(self._tenant, self._name)
        holders = msgspec.json.decode(text)["holders"]
        holder = holders[0] if holders else None
        raise ConflictError(
            "the lock is held by another owner and was not released in time. Retry later, or raise wait_ms",
            code="lock_held",
            holder=holder,
            revision=revision,
        )

    def _granted(self, token: int, expires_in_ms: int, revision: int) -> None:
        self._end()
        grant = {"token": token, "expires_in_ms": expires_in_ms or None, "revision": revision}
        self._call.object(grant | self._keep_fields(token), revision)

    def _keep_fields(self, token: int) -> dict[str, Any]:
        """Returns the response fields that say whether a task keeps this lock between attempts (`keep` and `kept`).

        The result is empty if the request did not ask for that, or if some nodes are too old to support it.
        """
        if self._command.keep == "attempt":
            return {}
        _, text = self._call.state.lock(self._tenant, self._name)
        own = (token, self._command.owner.task_id.lower())
        for holder in msgspec.json.decode(text)["holders"]:
            if (holder["token"], holder.get("task_id")) == own and "keep" in holder:
                return {name: holder[name] for name in ("keep", "kept", "outlasts_retries") if name in holder}
        return {}

    def _end(self) -> None:
        self._call.request.on_gone = None
        while self._cleanup:
            self._cleanup.pop()()

    def _leave(self) -> None:
        """Gives up the wait or the lock of a client that has disconnected. If the command fails, the wait or lock expires on its
        own.
        """
        self._client_left = True
        self._end()
        if self._request_id:
            command = cmd.LeaveLock(self._tenant, self._name, self._request_id)
            self._call.node.propose((command,), lambda outcomes: None, lambda problem: None)


def acquire(call: Call) -> None:
    """Acquires a lock, waiting at most `wait_ms` for it."""
    body = call.decode(_acquire)
    _PendingAcquire(call, acquire_command(call.query.get("tenant", DEFAULT_TENANT), call.name("name"), body)).begin()


def renew(call: Call) -> None:
    """Renews a lock for its full time to live."""

    def applied(outcome: Outcome) -> None:
        call.object(grant_answer(outcome), outcome.revision)

    body = call.decode(_token)
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    call.propose(cmd.RenewLock(tenant, call.name("name"), body.token, owner=lock_owner(body, "")), applied)


def release(call: Call) -> None:
    """Releases a lock, which passes to the next waiter in the queue."""

    def applied(outcome: Outcome) -> None:
        lock = outcome_decoder.decode(outcome.lock or b"{}")
        call.object({"token": lock.token, "revision": outcome.revision}, outcome.revision)

    body = call.decode(_release)
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    call.propose(cmd.ReleaseLock(tenant, call.name("name"), body.token, owner=lock_owner(body, ""), keep=body.keep), applied)


def get(call: Call) -> None:
    """Returns a lock with its holders and its queue."""
    name = call.name("name")
    tenant = call.query.get("tenant", DEFAULT_TENANT)

    def show() -> None:
        revision, text = call.state.lock(tenant, name)
        call.json(text, revision)

    call.read(show)


def listing(call: Call) -> None:
    """Lists the held locks, ordered by name."""
    lists.answer(
        call, call.state.locks, {"tenant": call.query.get("tenant", DEFAULT_TENANT), "prefix": call.query.get("prefix", "")}
    )
