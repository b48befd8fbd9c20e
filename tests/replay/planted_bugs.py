"""Bugs that are planted in the SDK on purpose, to show that the generated programs would detect them.

`python -m tests.replay.planted_bugs` checks the recorded seed of each bug. After a change to the generator or the replay engine,
`--search` finds new seeds. A bug is detected if a program that has no fault without it goes wrong, hangs or is refused
needlessly.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Final
from unittest import mock

from taskquorum.agent.attempt.state import AttemptState
from taskquorum.agent.replay import call as calls
from taskquorum.agent.replay import engine, lineage, recording, reopening
from taskquorum.agent.replay.cancellations import Cancellations
from taskquorum.agent.replay.delivery import Delivery, Event
from taskquorum.agent.replay.divergence import Divergence
from taskquorum.agent.replay.effects.hidden import HiddenCalls
from taskquorum.agent.replay.engine import Replay
from taskquorum.agent.replay.input_changes import InputChanges
from taskquorum.agent.replay.journal import Journal
from taskquorum.agent.replay.ledger import Life
from taskquorum.agent.replay.matching import Matcher
from taskquorum.agent.replay.strictness import Strictness
from taskquorum.agent.replay.waits import Waits
from taskquorum.agent.replay.warnings import Warnings
from taskquorum.agent.runtime import persistence
from taskquorum.agent.step_errors import failures
from taskquorum.agent.step_inputs.input_patches import InputPatches
from taskquorum.agent.steps import entries
from taskquorum.client.lock_hold import Hold
from tests.replay.campaign import Setup, prepare, runs_of
from tests.replay.driver import Plan
from tests.replay.programs import Mix, generate
from tests.replay.verdicts import FAULTS, REFUSED, judge
from tests.replay.virtual_loop import abandoning_coroutines

SEARCHED_SEEDS: Final = 20_000
SEARCHED_NODES_MAX: Final = 7


@dataclass(frozen=True)
class Bug:
    rule: str
    description: str
    target: object
    name: str
    replacement: Callable[..., Any]
    """Called with the original function, followed by the arguments of the call."""
    features: tuple[str, ...]
    needs: tuple[str, ...]
    """Space-separated lists of node kinds. A search only tries small programs that contain a node from each list."""
    seed: int

    def planted(self) -> AbstractContextManager[Any]:
        original = getattr(self.target, self.name)

        def replacement(*arguments: Any, **keywords: Any) -> Any:
            return self.replacement(original, *arguments, **keywords)

        return mock.patch.object(self.target, self.name, replacement)


def _question_outside_its_step(draw: Any, state: AttemptState, kind: str, name: str, key: object, *rest: Any) -> Any:
    if kind != "question":
        return draw(state, kind, name, key, *rest)
    with mock.patch.object(AttemptState, "step", None):
        call = draw(state, kind, name, key, None, None)
    call.outer = state.step
    return call


def _deliver_in_order_of_calls(offer: Any, delivery: Delivery, entry: Any) -> None:
    replay = delivery._engine
    if entry.number <= replay.ledger.recorded_until:
        replay.deliver(replay.ledger.matcher.claims[entry.id], entry)
    else:
        offer(delivery, entry)


def _decode_without_details(decode: Any, error: dict[str, Any], *rest: Any) -> Any:
    return decode({name: value for name, value in error.items() if name != "details"}, *rest)


def _ignore_cancel_marks(push: Any, delivery: Delivery, order: int, event: Event, entry: Any) -> None:
    if event is Event.CANCEL:
        entry.cancelled_after = None
    else:
        push(delivery, order, event, entry)


def _reopen_every_error(decide: Any, decided: reopening.Reopening, outcome: Any) -> bool:
    decided.entries[decided.entry_of(outcome.call)] = None
    return True


def _start_after_the_end(register: Any, replay: Replay, calls: Any) -> Any:
    if replay.ledger.life is not Life.CLOSED:
        replay.ledger.ending, replay.ledger.life = None, Life.ACTIVE
    return register(replay, calls)


def _without_borrowing(begin: Any, own: Journal, fields: dict[str, Any], wait_ms: int) -> Any:
    return begin(own, {**fields, "borrows": False}, wait_ms)


def _for_one_attempt(acquire: Any, hold: Hold, *rest: Any, **keywords: Any) -> Any:
    hold._body["keep"] = "attempt"
    return acquire(hold, *rest, **keywords)


def _only_warn(loss: Any, warnings: Warnings, code: str, message: str) -> None:
    warnings.warn(code, message)


def _refuse_replay(check: Any, divergence: Divergence) -> None:
    divergence._refuse("input_changed", "refused")


def _returning(value: object) -> Callable[..., Any]:
    return lambda *arguments, **keywords: value


_WAITS: Final = "ask sleep child"
BUGS: Final = (
    Bug(
        "1",
        "A question does not belong to its step",
        entries,
        "draw",
        _question_outside_its_step,
        ("no-keys",),
        ("sequence", "nested", "ask", "ask"),
        2716,
    ),
    Bug(
        "2",
        "A replay delivers outcomes in the order of the calls",
        Delivery,
        "offer",
        _deliver_in_order_of_calls,
        (),
        ("race race_and_keep as_completed",),
        8,
    ),
    Bug(
        "2",
        "A replayed error loses its attributes",
        failures,
        "decode_error",
        _decode_without_details,
        ("attributes",),
        ("fallback", "flaky bad"),
        22,
    ),
    Bug(
        "3",
        "A cancellation is not recorded",
        Cancellations,
        "_mark_cancelled",
        _returning(None),
        ("timers",),
        ("wait_for timeout",),
        162,
    ),
    Bug(
        "3",
        "A replay ignores recorded cancellations",
        Delivery,
        "_push",
        _ignore_cancel_marks,
        ("timers",),
        ("wait_for timeout", "child", "pause"),
        3263,
    ),
    Bug("4", "A record matches a call with any arguments", Matcher, "_has_inputs", _returning(True), ("checkpoints",), (), 0),
    Bug(
        "5", "A failed attempt reopens every error", reopening.Reopening, "_decide_error", _reopen_every_error, (), ("flaky",), 14
    ),
    Bug("6", "Entries start while the attempt is ending", Replay, "register", _start_after_the_end, (), ("finally", _WAITS), 112),
    Bug("6", "A record is dropped during an outage", persistence, "_may_pass", _returning(False), ("outages",), (), 0),
    Bug(
        "7",
        "A suspension does not wait for working branches",
        Waits,
        "_awake_s",
        _returning(0.0),
        ("timers",),
        ("pause", "sleep child"),
        250,
    ),
    Bug(
        "8",
        "A suspension releases the task's locks",
        Hold,
        "_acquire",
        _for_one_attempt,
        ("locks",),
        ("lock", _WAITS),
        0,
    ),
    Bug(
        "8",
        "An inner step needs its own quota slot",
        Journal,
        "begin",
        _without_borrowing,
        ("quotas",),
        ("nested_quota", "quota"),
        32,
    ),
    Bug(
        "inputs",
        "Captured values and objects are not compared",
        entries,
        "as_note",
        _returning({}),
        ("objects",),
        ("workers",),
        4,
    ),
    Bug(
        "changes",
        "A step changes its input unnoticed",
        InputChanges,
        "after_run",
        _returning(None),
        ("mutations",),
        ("mutation",),
        4,
    ),
    Bug(
        "order",
        "Siblings are told apart by the order in which they start",
        lineage,
        "_is_same",
        _returning(True),
        ("twins",),
        ("twins",),
        4,
    ),
    Bug(
        "order",
        "Identical calls from threads may swap their results",
        calls,
        "_relation",
        _returning(None),
        ("threads",),
        ("threads",),
        4,
    ),
    Bug(
        "errors",
        "A long error is cut",
        recording,
        "describe_whole",
        _returning((b"", [])),
        ("large-errors",),
        ("long_error",),
        4,
    ),
    Bug(
        "effects",
        "An effect is repeated after a checkpoint",
        HiddenCalls,
        "repeated_by",
        _returning(None),
        ("setup-effects",),
        (),
        0,
    ),
    Bug("changes", "A stored change is not repeated", InputPatches, "apply", _returning(None), ("arguments",), ("findings",), 15),
    Bug(
        "changes",
        "A lost change is ignored",
        InputChanges,
        "on_replayed",
        _returning(None),
        ("arguments",),
        ("shared_findings",),
        7,
    ),
    Bug("inputs", "A changed object only gets a warning", Warnings, "loss", _only_warn, ("settings",), ("setting",), 4),
    Bug("errors", "A lost attribute only gets a warning", Warnings, "loss", _only_warn, ("large-errors",), ("object_error",), 7),
    Bug(
        "strictness",
        "A new task is replayed leniently",
        engine,
        "strictness_of",
        _returning(Strictness.LENIENT),
        (),
        ("compensation", "flaky"),
        98,
    ),
    Bug("strictness", "Every replay is refused", Divergence, "check_lost_state", _refuse_replay, (), (), 0),
)


def _is_avoidable(code: str, plan: Plan) -> bool:
    """The oracle allows these refusals for any program with timers or locks, but the small programs here do without them."""
    return code in ("step_changed", "replay_diverged") or (code == "lock_interrupted" and plan == Plan())


def first_fault(bug: Bug, seed: int) -> str | None:
    """Describes the program's first run with a fault, or returns None if there is none."""
    setup = Setup("default", Mix(frozenset(bug.features)))
    with abandoning_coroutines():
        program, allowed = prepare(seed, setup.mix)
        for run in runs_of(program, setup) if allowed is not None else ():
            assert allowed is not None
            verdict = judge(run.observed, allowed)
            is_avoidable = "setup-effects" not in bug.features and _is_avoidable(verdict.detail, run.plan)
            if verdict.kind in FAULTS or (verdict.kind == REFUSED and is_avoidable):
                return f"{verdict.kind}{verdict.detail and f' ({verdict.detail})'}, {run.plan}"
    return None


def finding(bug: Bug, seed: int) -> str | None:
    """Describes how the program detects the bug. Returns None if it does not, or if it also goes wrong without the bug."""
    with bug.planted():
        fault = first_fault(bug, seed)
    return fault if fault is not None and first_fault(bug, seed) is None else None


def _is_promising(bug: Bug, seed: int) -> bool:
    kinds = [node.kind for node in generate(seed, Mix(frozenset(bug.features))).root.children[0].walk()]
    has_needs = all(sum(kind in need.split() for kind in kinds) >= bug.needs.count(need) for need in bug.needs)
    return has_needs and len(kinds) <= SEARCHED_NODES_MAX


def search(bug: Bug, seeds: range) -> tuple[int, str | None]:
    """Returns the first seed whose program detects the bug, with a description of the wrong run."""
    for seed in (seed for seed in seeds if _is_promising(bug, seed)):
        if (fault := finding(bug, seed)) is not None:
            return seed, fault
    return bug.seed, None


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.replay.planted_bugs", description=__doc__)
    parser.add_argument("--search", type=int, nargs="?", const=SEARCHED_SEEDS, metavar="SEEDS", help="look for new seeds")
    parser.add_argument("--rule", nargs="+", help="check only the bugs of these rules")
    options, missed = parser.parse_args(), 0
    for bug in (bug for bug in BUGS if options.rule is None or bug.rule in options.rule):
        seed, fault = search(bug, range(options.search)) if options.search else (bug.seed, finding(bug, bug.seed))
        missed += fault is None
        print(f"Rule {bug.rule}: {bug.description}. " + (f"Seed {seed}: {fault}." if fault else "NOT FOUND."), flush=True)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
