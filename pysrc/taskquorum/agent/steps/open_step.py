"""A step whose work is a block of code instead of a function, for frameworks with hooks before and after a call."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections.abc import Coroutine, Generator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from taskquorum.agent.replay.branches import running_step
from taskquorum.agent.replay.call import DurableCall, Outcome, Stage, Waiter, scope
from taskquorum.agent.replay.ledger import Phase
from taskquorum.agent.replay.spans import inside_step
from taskquorum.agent.runtime.callers import Caller, EngineFuture
from taskquorum.agent.steps import entries

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState
    from taskquorum.common.typed_values import Converter


class OpenStep[T]:
    """A step whose work is a block of code. It is returned by `Context.open_step`.

    Use it with `async with`, or await it and call `close` or `fail` later.

    Attributes:
        is_recorded: Whether `result` already holds the recorded result. If not, do the work and set `result`.
        result: The step's result. After the step is closed, it is the value that every replay gets.
    """

    is_recorded: bool = False
    result: T

    def __init__(self, state: AttemptState, convert: Converter | None) -> None:
        self._state = state
        self._convert = convert
        self._call: DurableCall
        self._waiter: Waiter | None = None
        """Set once the step is opened. The call drops its own reference when the task function ends."""
        self._ended: asyncio.Future[Any] | None = None
        self._is_closed = False
        self._inside = contextlib.ExitStack()
        self.result = None  # type: ignore[assignment]

    def open(self) -> Coroutine[Any, Any, Self]:
        """Opens the step. Waits for the recorded result, or until the quota and the budget allow the work to start.

        Returns:
            This object.

        Raises:
            Exception: The error that was recorded for the step.
        """
        return self._perform(self._open)  # type: ignore[no-any-return]

    def close(self, result: T) -> Coroutine[Any, Any, T]:
        """Records the step's result. If the step was already recorded, the argument is ignored.

        Args:
            result: The result, which must be serializable as JSON.

        Returns:
            The recorded result, exactly as every replay gets it.
        """
        return self._perform(lambda: self._end(result, None), lambda: self.result)  # type: ignore[no-any-return]

    def fail(self, error: BaseException) -> Coroutine[Any, Any, None]:
        """Records an error as the step's outcome, and raises it.

        Args:
            error: The exception to record.
        """
        return self._perform(lambda: self._end(None, error), lambda: None)  # type: ignore[no-any-return]

    @contextlib.contextmanager
    def inside(self) -> Generator[None]:
        """Attributes `ctx.add_cost`, `ctx.emit` and nested steps in a `with` block to this step.

        `async with ctx.open_step(...)` does this automatically.
        """
        outer = running_step.get()
        outer_scope = scope.get()
        running_step.set(self._call)
        scope.set("")
        try:
            with inside_step(self._call):
                yield
        finally:
            # Do not use `ContextVar.reset`, because a generator may be resumed in another context where the token is invalid.
            running_step.set(outer)
            scope.set(outer_scope)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.open().__await__()

    async def __aenter__(self) -> Self:
        await self.open()
        return self._enter()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._inside.close()
        if not self._is_closed:
            await (self.close(self.result) if error is None else self.fail(error))

    def __enter__(self) -> Self:
        self._perform(self._open, blocks=True)
        return self._enter()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._inside.close()
        if not self._is_closed:
            self._perform(lambda: self._end(self.result, error), blocks=True)

    def _enter(self) -> Self:
        if not self.is_recorded:
            self._inside.enter_context(self.inside())
        return self

    def _perform(self, work: Any, returned: Any = None, *, blocks: bool | None = None) -> Any:
        def finish(outcome: Outcome | None) -> Any:
            if outcome is not None:
                self._is_closed = True
                self.result = entries.value_of(outcome, self._convert)
            return self if returned is None else returned()

        if self._call.context is None:
            self._call.context = contextvars.copy_context()
        return entries.perform(self._state, [], work, finish, blocks=blocks, about=self._call)

    async def _open(self) -> Outcome | None:
        replay = self._state.ensure_replay()
        call = self._call
        if self._waiter is not None:
            raise RuntimeError(f"{call.title} has already been opened. Call ctx.open_step again to start another step.")
        if replay.ledger.phase is Phase.LOADING:
            await replay.load()
        call.caller = Caller()
        waiter = self._waiter = replay.register([call])
        await replay.wait(waiter)
        self.is_recorded = call.stage is Stage.OVER
        if call.stage is Stage.OVER:
            return (await entries.loaded(self._state, waiter))[0]
        waiter.future = EngineFuture()
        self._state.open_blocks[call.owner] = call
        return None

    async def _block(self) -> Any:
        """Acts as the step's function. It wakes the caller, and returns when the caller closes the step."""
        assert self._call.waiter is not None
        self._ended = EngineFuture()
        if not self._call.waiter.future.done():
            self._call.waiter.future.set_result(None)
        return await self._ended

    async def _end(self, result: Any, error: BaseException | None) -> Outcome | None:
        replay = self._state.ensure_replay()
        waiter = self._waiter
        if waiter is None or (self._is_closed and error is None):
            return None
        if self._is_closed and error is not None:
            raise error
        self._is_closed = True
        self._state.open_blocks.pop(self._call.owner, None)
        if isinstance(error, asyncio.CancelledError | GeneratorExit):
            await replay.cancellations.cancel(waiter)
            raise error
        if self._ended is not None and not self._ended.done():
            self._ended.set_result(result) if error is None else self._ended.set_exception(error)
        await replay.wait(waiter)
        return (await entries.loaded(self._state, waiter))[0]
