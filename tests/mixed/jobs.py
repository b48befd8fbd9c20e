"""Generates jobs, each with the result that it must return and the lines that it must add."""

import uuid
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from taskquorum import Task

STOCK = "stock"
"""The key that tasks with a claim, tasks without one and a client all update. The other documents are files."""
BUDGET = "all"
DOCUMENTS = 6
LOCKS = 3
GPUS = 2
DEVICE_MILLI = 1000
TASK_TYPES = {"edit": 4, "locked": 3, "stock": 3, "supervise": 2, "train": 3, "fan": 1, "spread": 1}
"""The types of the jobs, with their weights."""
PAUSES = (None, None, None, "sleep", "child", "graph")
SPENDING_LIMITS = ({"budget": BUDGET}, {"max_cost": "1 USD"}, {"budget": BUDGET, "cost_estimate": {"money": 5000}})


@dataclass(frozen=True)
class Job:
    task: Task
    result: object
    changes: list[dict] = field(default_factory=list)


def generate(dice, name):
    [task_type] = dice.choices(list(TASK_TYPES), list(TASK_TYPES.values()))
    options = _common_options(dice)
    match task_type:
        case "edit":
            return _edit(dice, name, options)
        case "locked":
            change = _change(dice, name, f"locked-{dice.randrange(LOCKS)}")
            return Job(Task("locked", change, **options), name, [change])
        case "stock":
            change = _change(dice, name, STOCK)
            writes = dice.choice([[], [f"state/{STOCK}"]])
            return Job(Task("stock", change, writes=writes, **options), name, [change])
        case "supervise":
            return _supervise(dice, name, options)
        case "train":
            milli = dice.choice([250, 500, 1000, 2000])
            task = Task("train", milli, resources={"gpu_milli": milli}, preemptible=dice.random() < 0.5, **options)
            return Job(task, milli)
        case "fan":
            width = dice.randint(5, 25)
            return Job(Task("fan", [3, width], **options), 3 * sum(number**2 for number in range(width)))
        case "spread":
            width = dice.randint(5, 25)
            return Job(Task("spread", width, **options), {f"s{number}": number**2 for number in range(width)})


def _common_options(dice):
    options = {"id": str(uuid.UUID(int=dice.getrandbits(128), version=4)), "priority": dice.choice([0, 0, 0, -3, 5, 9])}
    options |= dice.choice(SPENDING_LIMITS)
    if dice.random() < 0.4:
        # A delayed job can start while the memory is full.
        options["not_before"] = datetime.now(UTC) + timedelta(seconds=dice.uniform(2, 10))
    return options


def _change(dice, line, document):
    return {"line": line, "document": document, "fails_once": dice.random() < 0.25, "pause": dice.choice(PAUSES)}


def _document(dice):
    return f"document-{dice.randrange(DOCUMENTS)}"


def _edit(dice, name, options):
    change = _change(dice, name, _document(dice))
    task = Task(
        "edit",
        change,
        writes=[change["document"]],
        conflict_policy=dice.choice(["wait", "priority", "timestamp"]),
        idempotent=dice.random() < 0.4,
        preemptible=dice.random() < 0.3,
        **options,
    )
    return Job(task, name, [change])


def _supervise(dice, name, options):
    claimed = _document(dice) if dice.random() < 0.4 else None
    changes = [_change(dice, f"{name}.{number}", claimed or _document(dice)) for number in range(dice.randint(2, 3))]
    mistakes = dice.choices(["no_such_type", "doomed"], k=dice.randrange(3))
    task = Task("supervise", {"changes": changes, "mistakes": mistakes}, writes=[claimed] if claimed else [], **options)
    return Job(task, {"last": 49}, changes)
