"""Generates a random task program from a seed.

A program is a tree. Its leaves are durable calls, and its inner nodes are the ways in which asyncio programs combine calls.
`listing.py` shows the equivalent Python code for each kind of node.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

FEATURES: Final = {
    "timers": "asyncio.sleep, wait_for, timeout and wait(timeout=)",
    "varying": "steps with an argument that differs in every attempt",
    "matched": "the same steps, but with match=",
    "no-keys": "calls without key=",
    "closures": "steps whose functions are closures without arguments",
    "failures": "children that fail, and effects that fail once",
    "attributes": "handlers that read an attribute of the error",
    "quotas": "steps on a quota with one or two slots, including nested steps",
    "locks": "blocks inside ctx.lock",
    "checkpoints": "a loop that resumes from its checkpoint",
    "forgetting": "a loop that saves its checkpoint with forget_steps",
    "signals": "waits for signals that are addressed to the task",
    "deadlines": "questions with a deadline and otherwise=",
    "durable-timeouts": "ctx.timeout",
    "step-options": "steps with retry= and timeout=",
    "scopes": "parallel branches inside ctx.scope",
    "plain": "a function that is not async",
    "cancels": "the task is cancelled at every point",
    "deploys": "a deploy inserts a step after the first attempt",
    "manual-retries": "the task has one attempt, and an operator retries it",
    "outages": "the cluster is unreachable, or a request arrives twice, at every point",
    "resuming": "the agent keeps a suspended coroutine and resumes it",
    "twins": "identical calls with different results, from branches that start in any order",
    "objects": "steps that differ only in a captured list or an object, from workers that share a queue",
    "mutations": "steps that change a list that they capture",
    "threads": "identical calls with different results, from threads",
    "large-errors": "handlers that read the end of a long error, or an object that it holds",
    "setup-effects": "an effect with a varying argument before a loop that saves checkpoints",
    "arguments": "steps that change a list or a dictionary among their arguments, alone or beside each other",
    "settings": "steps that call a method of an object which differs in every attempt",
}
HARD_CASES: Final = frozenset(
    {"twins", "objects", "mutations", "threads", "large-errors", "setup-effects", "arguments", "settings"}
)
"""The features whose calls hard_cases.py makes."""
ONLY_NEW: Final = frozenset({"matched", "signals", "durable-timeouts", "step-options", "scopes"})
"""The features that the SDK of b6dcb7e does not have."""
_ONLY_IN_VIRTUAL_TIME: Final = frozenset(
    {"timers", "varying", "locks", "step-options", "deadlines", "cancels", "deploys", "manual-retries", "outages", "resuming"}
)
"""Features that need exact timing or the driver's help. Runs on real nodes leave them out."""


@dataclass(frozen=True)
class Mix:
    """Selects the features of programs: `always` in every program, `sometimes` at random, and `never` in none."""

    always: frozenset[str] = frozenset()
    sometimes: frozenset[str] = frozenset()
    never: frozenset[str] = frozenset()


MIXES: Final = {
    "basic": Mix(),
    "prototype": Mix(frozenset({"timers", "varying"})),
    "prototype-matched": Mix(frozenset({"timers", "matched"})),
    "compatible": Mix(sometimes=frozenset(FEATURES) - ONLY_NEW - HARD_CASES),
    "real-time": Mix(sometimes=frozenset(FEATURES) - HARD_CASES - _ONLY_IN_VIRTUAL_TIME),
    "full": Mix(sometimes=frozenset(FEATURES)),
}

_FEATURE_CHANCE: Final = 0.2
_LEAVES: Final = ("step",) * 4 + ("flaky",) * 2 + ("bad", "ask")
_OUTER_LEAVES: Final = ("effect", "sleep", "child")
_BRANCHES: Final = (
    *("sequence", "sequence", "gather", "gather_errors", "gather_then_raise", "group", "race", "race_and_keep"),
    *("as_completed", "fallback", "compensation", "finally", "nested"),
)
_ADDED_LEAVES: Final = {
    "timers": ("pause",),
    "varying": ("varying",),
    "matched": ("matched",),
    "failures": ("bad_child", "flaky_effect"),
    "quotas": ("quota",) * 4,
    "signals": ("signal",) * 2,
    "deadlines": ("deadline",) * 2,
    "step-options": ("retried", "retried", "too_slow", "in_time"),
    "twins": ("twins",) * 3,
    "objects": ("workers",) * 3,
    "mutations": ("mutation",) * 2,
    "threads": ("threads",) * 2,
    "large-errors": ("long_error", "long_error", "object_error"),
    "arguments": ("findings", "findings", "shared_findings"),
    "settings": ("setting",) * 2,
}
_ADDED_BRANCHES: Final = {
    "timers": ("wait_for", "timeout", "wait_timeout"),
    "durable-timeouts": ("durable_timeout",) * 3,
    "quotas": ("nested_quota",) * 2,
    "locks": ("lock",) * 3,
    "cancels": ("finally",) * 4,
    "attributes": ("fallback",) * 2,
}
_NOT_INSIDE_STEPS: Final = frozenset(
    {*_OUTER_LEAVES, "bad_child", "flaky_effect", "wait_for", "timeout", "wait_timeout", "durable_timeout", "lock"}
)
_SEQUENTIAL: Final = frozenset({"sequence", "fallback", "compensation", "finally", "nested", "nested_quota", "lock"})
_JOINED: Final = _SEQUENTIAL | {"gather_errors", "gather_then_raise"}
"""Kinds of inner node that leave nothing running when they finish."""
_TIMER_REFUSALS: Final = ("timeout_not_durable", "replay_diverged", "step_changed")
_REFUSALS: Final = {
    "varying": ("step_changed",),
    "pause": ("replay_diverged", "step_changed"),
    "wait_for": _TIMER_REFUSALS,
    "timeout": _TIMER_REFUSALS,
    "wait_timeout": _TIMER_REFUSALS,
    "lock": ("lock_interrupted",),
    "workers": ("replay_diverged",),
    "threads": ("step_ambiguous",),
    "object_error": ("error_not_recorded",),
    "setup_effect": ("step_changed",),
    "setting": ("input_changed",),
    "shared_findings": ("step_changes_input", "step_changed"),
    "findings": ("step_changes_input",),
    "mutation": ("step_changes_input",),
}
"""The kinds of node for which the manual says that a replay can fail, with the codes of those failures."""
_RESTORED_IF_ALONE: Final = ("findings", "mutation")


@dataclass(frozen=True, slots=True)
class Node:
    kind: str
    name: str
    seconds: float = 0.05
    """Duration of a leaf, or timeout of an inner node."""
    children: tuple[Node, ...] = ()

    def walk(self) -> Iterator[Node]:
        yield self
        for child in self.children:
            yield from child.walk()


@dataclass(frozen=True)
class Program:
    seed: int
    features: frozenset[str]
    root: Node
    inserted_before: str | None
    """Name of the leaf before which a simulated deployment inserts a new step."""


def refusals_of(program: Program) -> frozenset[str]:
    """Returns the codes with which a replay of this program may fail. Any other refusal is needless."""
    kinds = {node.kind for node in program.root.walk()}
    is_sequential = all(node.kind in _SEQUENTIAL or node.kind.endswith("loop") for node in program.root.walk() if node.children)
    if is_sequential and "cancels" not in program.features:
        kinds -= set(_RESTORED_IF_ALONE)
    after_deploy = () if program.inserted_before is None else ("replay_diverged", "step_changed")
    return frozenset([*after_deploy, *(code for kind in kinds for code in _REFUSALS.get(kind, ()))])


def generate(seed: int, mix: Mix) -> Program:
    """Returns a random program, which ends with a sleep that forces a replay and a step that records the final value."""
    chance = random.Random(f"features {seed}")
    features = mix.always | {feature for feature in sorted(mix.sometimes) if chance.random() < _FEATURE_CHANCE}
    features -= mix.never
    if "plain" in features:
        # A plain function has no asyncio timers, and a cancellation reaches it as an exception that its handlers would catch.
        features -= {"timers", "durable-timeouts", "cancels", *HARD_CASES}
    if "setup-effects" in features:
        features |= {"checkpoints"}
    grower = _Grower(random.Random(seed), features)
    tree = grower.tree()
    root = grower.make("sequence", tree, grower.make("sequence", grower.make("sleep", seconds=5), grower.make("step")))
    leaves = [node.name for node in tree.walk() if not node.children and node.kind != "pause"] or [root.name]
    return Program(seed, features, root, chance.choice(leaves) if "deploys" in features else None)


class _Grower:
    def __init__(self, chance: random.Random, features: frozenset[str]) -> None:
        self._chance, self._features, self._names = chance, features, itertools.count(1)
        self._leaves = [*_LEAVES, *_OUTER_LEAVES, *self._added(_ADDED_LEAVES)]
        self._branches = [*_BRANCHES, *self._added(_ADDED_BRANCHES)]
        if "plain" in features:
            self._branches = [kind for kind in self._branches if kind in _SEQUENTIAL]
            # A timeout cannot stop a thread before it has its effect.
            self._leaves = [kind for kind in self._leaves if kind != "too_slow"]

    def _added(self, table: dict[str, tuple[str, ...]]) -> list[str]:
        return [kind for feature, kinds in table.items() if feature in self._features for kind in kinds]

    def make(self, kind: str, *children: Node, seconds: float = 0.05) -> Node:
        return Node(kind, str(next(self._names)), seconds, children)

    def tree(self) -> Node:
        if self._features.isdisjoint({"checkpoints", "forgetting"}):
            return self._grow(self._chance.choice([2, 2, 3]), frozenset())
        # A checkpoint only describes the task's progress if no branch of an earlier round is still running.
        body = self._grow(self._chance.choice([1, 1, 2]), frozenset(self._branches) - _JOINED)
        loop = self.make("forgetting_loop" if "forgetting" in self._features else "loop", body)
        return self.make("sequence", self.make("setup_effect"), loop) if "setup-effects" in self._features else loop

    def _grow(self, depth: int, excluded: frozenset[str]) -> Node:
        if depth == 0 or self._chance.random() < 0.15:
            kind = self._chance.choice([kind for kind in self._leaves if kind not in excluded])
            return self.make(kind, seconds=self._around(0.05, 0.3, 0.7, 1.6, 2.9, 4.3))
        kind = self._chance.choice([kind for kind in self._branches if kind not in excluded])
        if kind in ("nested", "nested_quota"):
            excluded |= _NOT_INSIDE_STEPS
        first = self._grow(depth - 1, excluded)
        # A task that is being cancelled may run steps, but it may neither wait nor call children.
        second = self.make("step") if kind == "finally" and "cancels" in self._features else self._grow(depth - 1, excluded)
        return self.make(kind, first, second, seconds=self._around(0.2, 0.5, 1.1, 2.2))

    def _around(self, *seconds: float) -> float:
        """Returns one of the durations plus a small random offset.

        The offset keeps two timers from expiring in the same loop iteration, because the oracle fires timers one at a time.
        """
        return round(self._chance.choice(seconds) + self._chance.random() / 50, 6)
