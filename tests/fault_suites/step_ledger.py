"""Records the calls that a fake model provider charged, and compares them with the cluster's records. Does no I/O.

Every call gets a unique receipt, which becomes the result of its step. A recorded step therefore identifies exactly one call.
Every other call was lost, and costs its estimate if it has one (invariants.md: step-settled-once).
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from tests.fault_suites.suite import Counts, Violation

# The token estimate of a step. Actual charges are always smaller, so that the two cannot be confused.
ESTIMATE = 100
# Prompt suffix of a step without a quota or an estimate. Such a step needs no permission from the cluster, so only the SDK
# prevents it from running again.
PLAIN = "plain"


class Try(NamedTuple):
    """One step in one attempt. No two steps of a run have the same prompt."""

    task_id: str
    prompt: str
    epoch: int

    @property
    def is_estimated(self) -> bool:
        return not self.prompt.endswith(PLAIN)


class Charge(NamedTuple):
    """A call that reached the provider, whether or not it got a response."""

    by: Try
    tokens: int


@dataclass
class StepLedger:
    """Everything that the provider observed during a run."""

    # A call's receipt is its index in this list.
    charges: list[Charge] = field(default_factory=list)
    # How often each step was reached. The agent reports this before it contacts the cluster.
    reached: Counter[Try] = field(default_factory=Counter)
    # Calls that a running agent cancelled. The agent reports this before it notifies the cluster.
    interrupted: set[Try] = field(default_factory=set)


class Ended(NamedTuple):
    """A task and its steps, as the API shows them."""

    task: Mapping[str, Any]
    steps: Sequence[Mapping[str, Any]]


def judge(ledger: StepLedger, tasks: Sequence[Ended], prompts: Mapping[str, Sequence[str]], budget: Mapping[str, int]) -> Counts:
    """Checks a run and returns its counts. Raises `Violation` if the records and the ledger disagree.

    Args:
        tasks: The root tasks and all their descendants.
        prompts: Maps the id of each root task to the prompts whose receipts make up its result.
        budget: The `spent` and `reserved` tokens.
    """
    strangers = {one.task_id for one in ledger.reached} - {ended.task["id"] for ended in tasks}
    if strangers:
        raise Violation(f"tasks ran that no parent awaits: {sorted(strangers)}")
    counts: Counter[str] = Counter()
    recorded: dict[str, int] = {}
    for ended in tasks:
        if ended.task["status"] != "completed":
            raise Violation(f"{ended.task['id']} is {ended.task['status']}: {ended.task.get('error')}")
        receipts = _recorded(ledger, ended)
        recorded |= receipts
        counts.update(_settled(ledger, ended, receipts))
    for task in (ended.task for ended in tasks if ended.task["id"] in prompts):
        expected = [recorded.get(prompt) for prompt in prompts[task["id"]]]
        if task["result"] != expected:
            raise Violation(f"{task['id']} has the result {task['result']}, but its steps and children recorded {expected}")
    if (budget["spent"], budget["reserved"]) != (counts["tokens"], 0):
        raise Violation(f"the tasks settled {counts['tokens']} tokens, but their budget has {dict(budget)}")
    return {"tasks": len(tasks), "calls_recorded": len(recorded), "run_again": 0, **counts}


def _recorded(ledger: StepLedger, ended: Ended) -> dict[str, int]:
    """Returns the receipt of each recorded call of a task by prompt, and checks that none of these calls ran again."""
    receipts: dict[str, int] = {}
    calls = Counter(charge.by for charge in ledger.charges)
    for step in (step for step in ended.steps if step["name"] == "ask"):
        by, tokens = ledger.charges[step["result"]]
        if (by.task_id, by.epoch, {"tokens": tokens}) != (ended.task["id"], step["epoch"], step.get("cost")):
            raise Violation(f"{ended.task['id']} recorded {dict(step)}, but that call was {by} and charged {tokens} tokens")
        # An abandoned attempt can be delivered again with the same epoch, in which case the step is reached twice.
        again = [one for one in calls if one.prompt == by.prompt and (one.epoch > by.epoch or calls[one] > ledger.reached[one])]
        if again or by.prompt in receipts:
            raise Violation(f"a recorded step ran again: {by} is recorded, and the provider was called by {again or by}")
        receipts[by.prompt] = step["result"]
    return receipts


def _settled(ledger: StepLedger, ended: Ended, receipts: Mapping[str, int]) -> dict[str, int]:
    """Checks that a task was billed the charges of its recorded calls, plus one estimate for each lost call.

    If an agent dies after asking the cluster for permission but before calling the provider, the call is `in_doubt`, because only
    the cluster knows whether it granted permission. Such a call may cost either one estimate or nothing.
    """
    task_id, summary = ended.task["id"], ended.task["steps"]
    kept = {prompt: ledger.charges[receipt] for prompt, receipt in receipts.items()}
    lost = {by for by, _ in ledger.charges if by.task_id == task_id} - {charge.by for charge in kept.values()}
    owed = {by for by in lost if by.is_estimated}
    # Later attempts replay the recorded step and do not ask for permission, so they are not counted.
    epochs = {prompt: charge.by.epoch for prompt, charge in kept.items() if charge.by.is_estimated}
    tries = sum(count for one, count in ledger.reached.items() if one.epoch <= epochs.get(one.prompt, -1))
    in_doubt = tries - len(epochs) - len(owed)
    charged, settled = sum(charge.tokens for charge in kept.values()), summary["cost"].get("tokens", 0)
    if settled - charged not in [ESTIMATE * (len(owed) + more) for more in range(in_doubt + 1)]:
        calls = f"{len(owed)} calls were lost and {in_doubt} are in doubt, estimated at {ESTIMATE} each"
        raise Violation(f"{task_id} settled {settled} tokens: its recorded calls were charged {charged}, {calls}")
    unrecorded, died = summary["cost_unrecorded"].get("tokens", 0), len(owed - ledger.interrupted)
    if not ESTIMATE * died <= unrecorded <= settled - charged:
        raise Violation(f"{task_id} shows {unrecorded} tokens as unrecorded: {died} calls were lost with their attempts")
    return {"calls_lost": len(lost), "calls_in_doubt": in_doubt, "tokens": settled}
