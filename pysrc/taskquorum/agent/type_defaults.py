"""The `retry=` and `timeout=` of `@agent.task`. The agent registers them, and the cluster applies them when it assigns a task."""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Self

from taskquorum.agent.retry import Retry
from taskquorum.common.durations import seconds


@dataclass(frozen=True, slots=True)
class TypeDefaults:
    """The default retry policy and timeout of a task type. Each applies to the tasks that do not set their own."""

    retry: Retry | None = None
    run_ms: int = 0

    @classmethod
    def of(cls, retry: Retry | int | None, timeout: float | timedelta | None) -> Self:
        """Builds the defaults from the options of `@agent.task`. Raises ValueError if an option is invalid."""
        timeout_s = seconds(timeout)
        if timeout_s is not None and (
            type(timeout_s) is bool or not (isinstance(timeout_s, int | float) and 0 < timeout_s < math.inf)
        ):
            raise ValueError(f"timeout must be a positive number of seconds or a timedelta, got {timeout!r:.100}")
        policy = retry if retry is None or isinstance(retry, Retry) else Retry(attempts=retry)
        return cls(policy, math.ceil((timeout_s or 0) * 1000))

    def to_wire(self) -> dict[str, Any]:
        """Returns the type's entry in the registration's `defaults`, which is empty if nothing is set."""
        return ({"retry": self.retry.to_wire()} if self.retry else {}) | ({"run_ms": self.run_ms} if self.run_ms else {})
