"""Judges a run by comparing it with the outcomes that the oracle allows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from tests.replay.oracle import FAILED, Allowed, Effects
from tests.replay.world import CHILD_ERROR

HUNG: Final = "<hung>"

RIGHT: Final = "right"
STEP_FAILED: Final = "failed with the step's own error (step_failed)"
REFUSED: Final = "refused"
NEEDLESSLY_REFUSED: Final = "refused, although the program follows the manual's rules"
WARNED: Final = "wrong with a warning"
SILENTLY_WRONG: Final = "silently wrong"
STUCK: Final = "hung"
FAULTS: Final = (NEEDLESSLY_REFUSED, WARNED, SILENTLY_WRONG, STUCK)
KINDS: Final = (RIGHT, STEP_FAILED, REFUSED, *FAULTS)

_REFUSALS: Final = (
    "step_changed",
    "replay_diverged",
    "question_in_effect",
    "lock_interrupted",
    "input_changed",
    "step_changes_input",
    "change_lost",
    "step_ambiguous",
    "error_not_recorded",
    "timeout_not_durable",
)
_PROGRAM_ERRORS: Final = ("ServiceDown", "TimeoutError", "ExceptionGroup", "StepFailed", "step_failed", CHILD_ERROR)


class Observed(NamedTuple):
    """The observed behaviour of a task, from its first attempt until it finished."""

    result: str
    """The function's result, FAILED, CANCELLED or HUNG."""
    error: Mapping[str, Any]
    done: Counter[str]
    """Number of times that each call affected the outside world."""
    excused: Counter[str]
    """Steps that had run but were not yet recorded when their attempt was lost. They are allowed to run again."""
    warnings: Sequence[Mapping[str, str]]
    violations: Sequence[str] = ()


class Verdict(NamedTuple):
    kind: str
    detail: str = ""
    """The error code of a refusal, the warning codes, or a description of the fault."""


def judge(run: Observed, allowed: Allowed) -> Verdict:
    """Returns the verdict for a run. A run is right if some uninterrupted run has the same result and effects."""
    code, warnings = run.error.get("code", ""), sorted({warning["code"] for warning in run.warnings})
    if run.result == HUNG:
        return Verdict(STUCK)
    if "give each branch a key=" in run.error.get("message", ""):
        code = "step_ambiguous"  # The SDK of commit b6dcb7e raises a ValueError here instead of using an error code.
    if code in _REFUSALS:
        # A refusal must happen before any damage is done, so the effects so far must be a subset of some uninterrupted run.
        everything = (effects for outcomes in allowed.outcomes.values() for effects in outcomes)
        is_harmless = any(not _surplus(run, effects) for effects in everything)
        if not is_harmless:
            return Verdict(WARNED, f"{code} after wrong effects")
        return Verdict(REFUSED if code in allowed.refusals else NEEDLESSLY_REFUSED, code)
    if run.violations:
        fault = "violated guarantee"
    elif run.result == FAILED and code not in _PROGRAM_ERRORS:
        fault = f"failed with {code}"
    elif run.result not in allowed.outcomes:
        fault = "result"
    elif not _has_effects_of_any(run, allowed.outcomes[run.result]):
        fault = "effects"
    else:
        return Verdict(STEP_FAILED if code == "step_failed" else RIGHT)
    if warnings:
        return Verdict(WARNED, ", ".join(warnings))
    return Verdict(SILENTLY_WRONG, fault)


def _has_effects_of_any(run: Observed, outcomes: Iterable[Effects]) -> bool:
    return any(Counter(effects.certain) <= run.done and not _surplus(run, effects) for effects in outcomes)


def _surplus(run: Observed, effects: Effects) -> Counter[str]:
    return run.done - run.excused - Counter(effects.certain + effects.possible)
