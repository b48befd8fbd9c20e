"""Defines `Caller`, on whose behalf an operation runs, and runs operations.

An operation is a coroutine that takes a `Caller`, and returns a value or raises ProblemError. It cannot write a response, so the
HTTP API and MCP can share it.

Operations are not asyncio tasks. The node's callbacks resume them directly, which saves an iteration of the event loop for each
wait, and keeps a large request inside its turns and its memory reservation (see `turns.py`). An operation may therefore await
only `until` and other operations, and must pass asyncio code to `Caller.in_task`.
"""

from __future__ import annotations

import types
from abc import ABC, abstractmethod
from asyncio import AbstractEventLoop, Task
from collections.abc import Callable, Coroutine, Generator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from taskquorum.errors import ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.auth.access import UNRESTRICTED, Permission
from taskquorum_server.auth.authenticator import VerifiedToken
from taskquorum_server.http import problems
from taskquorum_server.http.lifetime import Lifetime
from taskquorum_server.http.peers import Peers
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Failed, Node, OnOutcomes, Outcome, guarded

T = TypeVar("T")
Start = Callable[[Callable[..., None]], object]
"""Starts a wait, and passes the result to the given callback. A failure goes to `Caller.fail` or is raised."""


@types.coroutine
def until(start: Start) -> Generator[Start, Any, Any]:
    """Suspends an operation until `start` calls its callback, and returns the callback's argument, or None if it has none."""
    return (yield start)


class Host(NamedTuple):
    """The parts of a node that every request needs, whatever its route. Features pass their components to handlers instead."""

    node: Node
    tenancy: tenancy.Tenancy
    lifetime: Lifetime
    peers: Peers


class Caller(ABC):
    """The client of one request, with its rights. It reads and proposes on the client's behalf, one operation at a time."""

    __slots__ = ("_suspended", "checked", "lifetime", "node", "peers", "principal", "scopes", "state", "tenancy", "token_entry")

    def __init__(self, host: Host) -> None:
        self.node, self.tenancy, self.lifetime, self.peers = host
        self.state = self.node.native
        """Provides reads of the applied state."""
        self.principal = UNRESTRICTED
        self.token_entry: VerifiedToken | None = None
        """The request's verified token, or None if access control is off."""
        self.scopes: tuple[str, ...] = ()
        """The scopes that allow the current route or operation. They decide whether the limits of `work` apply."""
        self.checked: tenancy.Reference | None = None
        """The object in the request's path, which was authorized before the handler ran."""
        self._suspended: Coroutine[Any, Any, None] | None = None

    @property
    def loop(self) -> AbstractEventLoop:
        return self.lifetime.loop

    @property
    def tenant(self) -> str | None:
        """The only tenant that the caller may access, or None for all tenants."""
        return self.principal.tenant

    def require(self, permission: Permission) -> None:
        """Raises ForbiddenError if the caller lacks the permission. Otherwise, its scopes apply to the checks that follow."""
        if self.token_entry is not None:
            permission.check(self.principal)
            self.scopes = permission.scopes

    def check_task(self, task_id: str) -> None:
        """Raises ProblemError if the caller may not use the task. Call it when this node's state is current enough to read."""
        if self.token_entry is not None and self.checked != ("task", task_id, None):
            tenancy.check_task(self, task_id)

    # ---- what the transport provides ----

    @property
    @abstractmethod
    def headers(self) -> Mapping[str, str]:
        """The metadata of the request, such as its credentials and trace context, with lower-case names."""

    @property
    @abstractmethod
    def started(self) -> float:
        """The monotonic time at which the request arrived, in seconds."""

    @property
    @abstractmethod
    def on_gone(self) -> Callable[[], None] | None:
        """The function to call if the client disconnects. It is set only while the request waits."""

    @on_gone.setter
    @abstractmethod
    def on_gone(self, callback: Callable[[], None] | None) -> None: ...

    @property
    @abstractmethod
    def is_answered(self) -> bool:
        """Whether the response has been sent or started."""

    @abstractmethod
    def send_problem(self, problem: ProblemError) -> None:
        """Sends an error that no operation has handled to the client."""

    # ---- running operations ----

    def run(self, handler: Coroutine[Any, Any, None]) -> None:
        """Runs a coroutine that awaits operations and then responds. An error that it does not catch is sent to the client."""
        self._suspended = handler
        self._resume()

    def _resume(self, value: Any = None, problem: ProblemError | None = None) -> None:
        handler, self._suspended = self._suspended, None
        if handler is not None:
            guarded(self._step, self.fail, handler, value, problem)

    def _step(self, handler: Coroutine[Any, Any, None], value: Any, problem: ProblemError | None) -> None:
        try:
            start = handler.send(value) if problem is None else handler.throw(problem)
        except StopIteration:
            return
        finally:
            if problem is not None:
                # The traceback refers to this frame, and that cycle would keep a large request in memory until a collection.
                problem.__traceback__ = None
        self._suspended = handler
        start(self._resume)

    def fail(self, problem: ProblemError) -> None:
        """Raises the error in the operation that is waiting. If there is none, sends the error to the client."""
        if self._suspended is None:
            self.send_problem(problem)
        else:
            self._resume(None, problem)

    def abandon(self) -> None:
        """Closes the operation that is waiting, because its result is no longer wanted."""
        handler, self._suspended = self._suspended, None
        if handler is not None:
            handler.close()

    def revoke(self, problem: ProblemError) -> None:
        """Ends a waiting or streaming request as if the client had disconnected."""
        gone, self.on_gone = self.on_gone, None
        if gone is not None:
            gone()
            self.abandon()
            if not self.is_answered:
                self.fail(problem)

    async def in_task(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs asyncio code in a task of its own as part of an operation, and returns its result."""

        def start(then: Callable[[T], None]) -> None:
            def finish(done: Task[T]) -> None:
                if not done.cancelled():
                    guarded(lambda: then(done.result()), self.fail)

            self.lifetime.run(work).add_done_callback(finish)

        result: T = await until(start)
        return result

    # ---- reads, proposals and timers ----

    async def catch_up(self) -> None:
        """Waits until this node's state includes all writes acknowledged so far."""
        await until(lambda then: self.node.await_read_index(then, self.fail))

    async def apply(self, command: cmd.Command) -> Outcome:
        """Authorizes and proposes a command, and returns its outcome. Raises ProblemError if the command is rejected."""
        outcome: Outcome = (await until(lambda then: self.propose_all((command,), then, self.fail)))[0]
        if outcome.refusal:
            raise problems.from_outcome(outcome)
        return outcome

    def propose_all(self, commands: Sequence[cmd.Command], then: OnOutcomes, failed: Failed) -> None:
        """Authorizes the commands and proposes them like `Node.propose`."""
        if self.token_entry is None:
            self.node.propose(commands, then, failed)
            return

        def propose(problems_found: Sequence[ProblemError | None]) -> None:
            problem = next(filter(None, problems_found), None)
            if problem is not None:
                failed(problem)
            else:
                self.node.propose(commands, then, failed)

        tenancy.authorize_commands(self, commands, propose)

    def audit_record(self, tenant: str, action: str, subject: str, detail: str, *, commands: int) -> cmd.Audit:
        """Returns the command that records this request in the audit log.

        `commands` is the number of other commands that the request proposes. Propose the audit command directly after them, in
        the same batch.
        """
        principal = self.principal
        return cmd.Audit(tenant, principal.id, action, subject=subject, detail=detail, person=principal.person, commands=commands)

    def call_later(self, delay_s: float, then: Callable[[], None]) -> Callable[[], None]:
        """Calls `then` after a delay, and returns a function that cancels the timer. The request ends early if its token becomes
        invalid.
        """
        if self.token_entry is not None:
            self.token_entry.add_waiting(self)
        return self.loop.call_later(delay_s, guarded, then, self.fail).cancel
