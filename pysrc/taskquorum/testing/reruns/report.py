"""The results of `rerun`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from taskquorum.common.json_values import encode
from taskquorum.common.money import MONEY, format_amount
from taskquorum.testing.exceptions import ReplayMismatch

Verdict = Literal["same", "different", "stopped", "not_checked"]
TITLES: Final[dict[Verdict, str]] = {
    "same": "same",
    "different": "different",
    "stopped": "stopped",
    "not_checked": "not checked",
}
REASONS_SHOWN_MAX: Final = 10
EXAMPLE_CHARACTERS_MAX: Final = 200


@dataclass(frozen=True)
class TaskRerun:
    """What one task has done in a rerun.

    Attributes:
        task_id: The id of the recorded task.
        task_type: Its type.
        data: Its data.
        verdict: `same`, `different`, `stopped` at a call without a record, or `not_checked`.
        reason: Why the verdict is not `same`. Tasks with the same cause have the same text.
        detail: What is particular to this task, such as the arguments of the call at which it has stopped.
        has_finished: Whether the function has returned or raised.
        old_result: The recorded result.
        new_result: The result of the rerun, as JSON data.
        old_error: The `code` and `message` with which the task had failed.
        new_error: Those of the error that the function raises now.
        old_cost: The cost of the recorded steps, with those of children. Money is in millionths.
        new_cost: What the rerun's steps would have cost if none had been reused.
        spent: What the rerun has really spent.
        model_calls: The number of model calls that were sent.
    """

    task_id: str
    task_type: str
    data: Any
    verdict: Verdict
    reason: str = ""
    detail: str = ""
    has_finished: bool = False
    old_result: Any = None
    new_result: Any = None
    old_error: Mapping[str, str] | None = None
    new_error: Mapping[str, str] | None = None
    old_cost: Mapping[str, int] = field(default_factory=dict)
    new_cost: Mapping[str, int] = field(default_factory=dict)
    spent: Mapping[str, int] = field(default_factory=dict)
    model_calls: int = 0


@dataclass(frozen=True)
class RerunReport:
    """The outcome of `rerun`.

    Attributes:
        tasks: The tasks, in the order in which they ran.
        currency: The currency of all money in the report.
        problems: Why the rerun has checked less than it was asked to, such as a name in `redo` that no step has.
    """

    tasks: tuple[TaskRerun, ...]
    currency: str
    problems: tuple[str, ...] = ()

    @property
    def counts(self) -> dict[Verdict, int]:
        """The number of tasks with each verdict."""
        found = Counter(task.verdict for task in self.tasks)
        return {verdict: found[verdict] for verdict in TITLES}

    @property
    def spent(self) -> dict[str, int]:
        """What the rerun has really spent."""
        return total(task.spent for task in self.tasks)

    @property
    def old_cost(self) -> dict[str, int]:
        """The recorded cost of the tasks that are `same` or `different`."""
        return total(task.old_cost for task in self._compared())

    @property
    def new_cost(self) -> dict[str, int]:
        """What those tasks would cost now."""
        return total(task.new_cost for task in self._compared())

    @property
    def summary(self) -> str:
        """The counts, the costs, and an example for each of the most frequent reasons."""
        counts = ", ".join(f"{count:,} {TITLES[verdict]}" for verdict, count in self.counts.items())
        lines = [f"{_counted(len(self.tasks), 'task')}: {counts}."]
        groups: dict[tuple[Verdict, str], list[TaskRerun]] = {}
        for task in self.tasks:
            if task.verdict != "same":
                groups.setdefault((task.verdict, task.reason), []).append(task)
        for group in sorted(groups.values(), key=len, reverse=True)[:REASONS_SHOWN_MAX]:
            first = group[0]
            lines.append(f"{len(group):,} {TITLES[first.verdict]}: {first.reason}.")
            lines.append(f"  Example: task {first.task_id}" + (f": {first.detail}" if first.detail else ""))
        if len(groups) > REASONS_SHOWN_MAX:
            lines.append(f"{_counted(len(groups) - REASONS_SHOWN_MAX, 'rarer reason')} left out.")
        if compared := self._compared():
            old = shown_cost(self.old_cost, self.currency)
            new = shown_cost(self.new_cost, self.currency)
            lines.append(f"The {_counted(len(compared), 'compared task')} cost {old}, and would now cost {new}.")
        calls = _counted(sum(task.model_calls for task in self.tasks), "model call")
        lines.append(f"This rerun sent {calls} and spent {shown_cost(self.spent, self.currency)}.")
        lines += (f"Warning: {problem}." for problem in self.problems)
        return "\n".join(lines)

    def check(self) -> None:
        """Raises ReplayMismatch, which is an AssertionError, unless there are tasks, all are `same`, and `problems` is empty."""
        if self.problems or not self.tasks or self.counts["same"] < len(self.tasks):
            raise ReplayMismatch(self.summary)

    def _compared(self) -> list[TaskRerun]:
        return [task for task in self.tasks if task.verdict in ("same", "different")]


def total(costs: Iterable[Mapping[str, int]]) -> dict[str, int]:
    amounts: Counter[str] = Counter()
    for cost in costs:
        amounts.update(cost)
    return dict(+amounts)


def shown_cost(cost: Mapping[str, int], currency: str) -> str:
    units = sorted(cost, key=lambda unit: (unit != MONEY, unit))
    return " and ".join(format_amount(unit, cost[unit], currency) for unit in units) or "nothing"


def excerpt(value: Any) -> str:
    text = encode(value, "result").decode()
    return text if len(text) <= EXAMPLE_CHARACTERS_MAX else f"{text[:EXAMPLE_CHARACTERS_MAX]}…"


def reply_text(result: Any) -> Any:
    """Returns the text of a result of `chat_turn`, and any other result unchanged."""
    match result:
        case {"role": "assistant", "parts": [*parts]}:
            texts = [str(part.get("text")) for part in parts if isinstance(part, dict) and part.get("type") == "text"]
            return "\n\n".join(texts) or result
    return result


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
