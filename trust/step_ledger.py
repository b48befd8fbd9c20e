"""What a model's provider was asked and charged, and whether the cluster's records agree with it: the part without processes.

Every call gets a receipt of its own, which is its step's result. So a recorded step names the one call that it recorded; every
other call was lost, and costs its estimate if it has one (invariants.md: step-settled-once).
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from trust.suite import Counts, Violation

# Tokens of a step. A call is charged less, so that an estimate is never taken for a charge.
ESTIMATE = 100
# Ends the prompt of a step without quota and estimate. It asks for no permission, so only the SDK keeps it from running again.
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
    """One call that reached the provider, answered or not."""

    by: Try
    tokens: int


@dataclass
class StepLedger:
    """The provider's side of a run."""

    # A call's receipt is its place here.
    charges: list[Charge] = field(default_factory=list)
    # How often a function came to a step, noted before the cluster hears of it.
    reached: Counter[Try] = field(default_factory=Counter)
    # Calls that a living agent gave up, noted before it tells the cluster.
    interrupted: set[Try] = field(default_factory=set)


class Ended(NamedTuple):
    """A task and its steps, as the API shows them."""

    task: Mapping[str, Any]
    steps: Sequence[Mapping[str, Any]]


def judge(ledger: StepLedger, tasks: Sequence[Ended], prompts: Mapping[str, Sequence[str]], budget: Mapping[str, int]) -> Counts:
    """Counts of a sound run. Raises [`Violation`].

    `tasks` are those at the top and all their descendants; `prompts` maps the id of each at the top to the prompts whose
    receipts are its result; `budget` has the `spent` and `reserved` tokens.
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
    """Prompt → receipt of the task's recorded calls, none of which ran again."""
    receipts: dict[str, int] = {}
    calls = Counter(charge.by for charge in ledger.charges)
    for step in (step for step in ended.steps if step["name"] == "ask"):
        by, tokens = ledger.charges[step["result"]]
        if (by.task_id, by.epoch, {"tokens": tokens}) != (ended.task["id"], step["epoch"], step.get("cost")):
            raise Violation(f"{ended.task['id']} recorded {dict(step)}, but that call was {by} and charged {tokens} tokens")
        # An attempt that its agent gave up may be handed over once more under the same epoch: then it is reached twice.
        again = [one for one in calls if one.prompt == by.prompt and (one.epoch > by.epoch or calls[one] > ledger.reached[one])]
        if again or by.prompt in receipts:
            raise Violation(f"a recorded step ran again: {by} is recorded, and the provider was called by {again or by}")
        receipts[by.prompt] = step["result"]
    return receipts


def _settled(ledger: StepLedger, ended: Ended, receipts: Mapping[str, int]) -> dict[str, int]:
    """The task has settled the charges of its recorded calls, and one estimate for each lost one.

    An agent that dies between the cluster's permission and the provider leaves a call that is `in_doubt`: only the cluster knows
    whether it had permitted it. It costs one estimate or nothing.
    """
    task_id, summary = ended.task["id"], ended.task["steps"]
    kept = {prompt: ledger.charges[receipt] for prompt, receipt in receipts.items()}
    lost = {by for by, _ in ledger.charges if by.task_id == task_id} - {charge.by for charge in kept.values()}
    owed = {by for by in lost if by.is_estimated}
    # An attempt after the recorded one gets the record, and asks for no permission.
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
