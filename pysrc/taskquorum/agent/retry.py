"""The settings for retrying a step or a task. replay/execution.py applies them to steps, and the cluster to tasks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from taskquorum.common.durations import seconds


class _DefaultMaximum(float):
    """Marks a maximum that was not given. It stays a number, because a `Retry` can be part of a step's recorded fingerprint."""


_DEFAULT_MAX_BACKOFF_S: Final = _DefaultMaximum(60)
_DELAY_S_MAX: Final = 3_650 * 86_400
"""The longest delay that the API accepts."""


@dataclass(frozen=True, slots=True)
class Retry:
    """A policy that retries a failing step or task with exponential backoff.

    Pass it as `retry=` to `ctx.step`, `ctx.effect`, `@step`, `@agent.task` or `Task`. A `Task` is sent to the cluster, so its
    policy cannot have `on`, `when` or `is_repeatable`.

    Args:
        attempts: The maximum number of times the function is called, including the first call.
        backoff_s: The delay before the first retry, in seconds or as a `timedelta`. Each further delay is twice as long.
        max_backoff_s: The maximum delay, in seconds. If it is not given, the maximum is 60 or `backoff_s`, whichever is larger.
        on: The exception classes to retry. `TaskFailed(retryable=False)` is never retried.
        when: A function that takes such an exception and returns whether to retry it. By default, all of them are retried except
            a model provider's refusal of a bad request, a bad key or an empty account.
        is_repeatable: A function that returns whether the step's function may be called again at all. A step that streams can
            return False once it has delivered an item. Unlike `when`, this also applies to the waits for a rate limit.

    Raises:
        ValueError: `attempts` is not a positive integer, or a delay is negative.
        TypeError: `on` is not an exception class or a tuple of them.
    """

    attempts: int = 3
    backoff_s: float | timedelta = 1.0
    max_backoff_s: float | timedelta = _DEFAULT_MAX_BACKOFF_S
    on: type[Exception] | tuple[type[Exception], ...] = (Exception,)
    when: Callable[[Exception], bool] | None = None
    is_repeatable: Callable[[], bool] | None = None

    def __post_init__(self) -> None:
        if isinstance(self.attempts, bool) or not isinstance(self.attempts, int) or self.attempts < 1:
            raise ValueError(
                f"the number of retry attempts must be an integer of at least 1, got {self.attempts!r}. Use retry=3 or "
                "retry=Retry(attempts=3)."
            )
        if not (seconds(self.backoff_s) >= 0 and seconds(self.max_backoff_s) >= 0):
            raise ValueError(
                f"backoff_s and max_backoff_s must not be negative, got {self.backoff_s!r} and {self.max_backoff_s!r}"
            )
        for name in ("backoff_s", "max_backoff_s"):
            object.__setattr__(self, name, seconds(getattr(self, name)))
        kinds = self.on if isinstance(self.on, tuple) else (self.on,)
        if not all(isinstance(kind, type) and issubclass(kind, Exception) for kind in kinds):
            raise TypeError(f"Retry(on=...) must be an exception class or a tuple of them, got {self.on!r}")

    def pause_s(self, failures: int) -> float:
        """Returns the delay in seconds before the next retry, given the number of failed calls so far."""
        return min(self._longest_s(), seconds(self.backoff_s) * 2.0 ** min(failures - 1, 64))

    def _longest_s(self) -> float:
        longest_s = float(seconds(self.max_backoff_s))
        return max(longest_s, seconds(self.backoff_s)) if isinstance(self.max_backoff_s, _DefaultMaximum) else longest_s

    @property
    def selects_errors(self) -> bool:
        """Whether the policy has `on`, `when` or `is_repeatable`, which only the agent can apply."""
        return self.on not in (Exception, (Exception,)) or self.when is not None or self.is_repeatable is not None

    def to_wire(self) -> dict[str, Any]:
        """Returns the attempts and the delays as the field `retry` of a task."""
        backoff_ms, max_backoff_ms = (
            round(min(delay_s, _DELAY_S_MAX) * 1000) for delay_s in (self.pause_s(1), self._longest_s())
        )
        return {"max_attempts": self.attempts, "backoff_ms": backoff_ms, "max_backoff_ms": max_backoff_ms}
