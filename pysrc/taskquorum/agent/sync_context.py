"""Defines `SyncContext`, the type of `ctx` in a plain function, whose methods return values instead of coroutines."""

from __future__ import annotations

import os
import uuid
from collections.abc import Awaitable, Callable, Iterable
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, TypeVar, TypeVarTuple, overload

from taskquorum import responses
from taskquorum.agent.context import Context
from taskquorum.agent.steps.session import Session
from taskquorum.agent.steps.state_log import StateLog
from taskquorum.client.task import Dag, Task
from taskquorum.common.blob import Blob
from taskquorum.common.offloading import Source

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")


if TYPE_CHECKING:

    class SyncSession(Session):
        @overload  # type: ignore[override,no-overload-impl]
        def items(
            self,
            last: int | None = None,
            *,
            starts_at: Callable[[Any], bool] | None = None,
            returns: type[T],
            with_changes: bool = False,
            copy: bool = True,
        ) -> T: ...

        @overload
        def items(
            self,
            last: int | None = None,
            *,
            starts_at: Callable[[Any], bool] | None = None,
            with_changes: bool = False,
            copy: bool = True,
        ) -> list[Any]: ...

        @overload  # type: ignore[override,no-overload-impl]
        def state(self, *, returns: type[T], with_changes: bool = False) -> T | None: ...

        @overload
        def state(self, *, with_changes: bool = False) -> Any: ...


class SyncContext(Context):
    """The type annotation for `ctx` in a plain (non-async) task function. It differs from `Context` only for type checkers."""

    if TYPE_CHECKING:
        session: SyncSession

        @overload  # type: ignore[override,no-overload-impl]
        def step(
            self, name: str, function: Callable[[*Arguments], Any], *arguments: *Arguments, returns: type[T], **options: Any
        ) -> T: ...

        @overload
        def step(
            self, name: str, function: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments, **options: Any
        ) -> T: ...

        @overload
        def step(self, name: str, function: Callable[[*Arguments], T], *arguments: *Arguments, **options: Any) -> T: ...

        @overload
        def step(self, name: str, function: Callable[..., T], *arguments: Any, kwargs: dict[str, Any], **options: Any) -> T: ...

        effect = step  # type: ignore[assignment]

        def state_log(self, name: str) -> StateLog: ...  # type: ignore[override]

        def now(self) -> datetime: ...  # type: ignore[override]

        def uuid(self) -> uuid.UUID: ...  # type: ignore[override]

        def random(self) -> float: ...  # type: ignore[override]

        def sleep(self, duration: float | timedelta | datetime, **options: Any) -> None: ...  # type: ignore[override]

        @overload  # type: ignore[override,no-overload-impl]
        def call(self, task: Task | Dag, *, returns: type[T], **options: Any) -> T: ...

        @overload
        def call(self, task: Task | Dag, **options: Any) -> Any: ...

        def gather(self, *tasks: Task | Dag | Iterable[Task | Dag], **options: Any) -> list[Any]: ...  # type: ignore[override]

        def task_types(self, names: Iterable[str] | None = None) -> list[responses.TaskTypeShown]: ...  # type: ignore[override]

        def plan_faults(self) -> str: ...  # type: ignore[override]

        def ask(self, prompt: str, **options: Any) -> Any: ...

        def wait_for_signal(self, name: str, **options: Any) -> Any: ...

        def close_signal(self, name: str) -> bool: ...  # type: ignore[override]

        def upload_blob(self, source: Source) -> Blob: ...  # type: ignore[override]

        def read_blob(self, blob: Blob) -> bytes: ...  # type: ignore[override]

        def download_blob(self, blob: Blob, path: str | os.PathLike[str]) -> None: ...  # type: ignore[override]
