"""Decides which failed steps the next attempt runs again after an exception has failed this attempt.

A replay normally raises a step's recorded error again. To *reopen* the error means to remove it from the journal, so that the
step runs again instead. An error is reopened if no call started after it, or if it failed the attempt and no call started in
direct response to it. Any other error is kept, because later work depends on it. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator

from taskquorum.agent.exceptions import BudgetExhausted
from taskquorum.agent.replay.call import DRAWN_VALUES, DurableCall, Outcome
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.step_errors import failures, provider_errors


class Reopening:
    """Works out which recorded errors and cancellations to remove after a failed attempt, so that their calls run again."""

    def __init__(self, ledger: Ledger, error: BaseException, *, despite_cleanup: bool) -> None:
        """With `despite_cleanup`, the step that failed the attempt runs again even if a cleanup step has reacted to its error."""
        self.entries: dict[Entry, None] = {}
        """The journal entries whose errors or cancellations will be removed, so that their calls run again."""
        self.cleaned_up: list[tuple[DurableCall, DurableCall]] = []
        """Pairs each step whose error failed the attempt with the first call that was made because of that error."""
        self.reopens_cause = False
        """True if a step whose error led to the exception will run again, so that the next attempt may have a different outcome.
        """

        self._ledger = ledger
        self._despite_cleanup = despite_cleanup
        self._recorded = ledger.history.entries
        outcomes = [one for one in ledger.outcomes if one.call.id in self._recorded and not self._is_finished_inside(one.call)]
        errors = [one for one in outcomes if not one.is_cancellation and self.entry_of(one.call).error is not None]
        raised = {id(one.exception) for one in errors}
        escaped = list(_chain(error, stop_at=raised))
        self._related = {id(one) for one in _chain(error, stop_at=set())}
        self._escaped = {id(one) for one in escaped}
        self._is_own_failure = self._escaped.isdisjoint(raised)
        self.causes = [one for one in errors if id(one.exception) in self._related]
        """The step errors that led to the exception. An error comes before the error of the step around it."""
        self._began = [call for call in ledger.calls if call.id in self._recorded and not _does_no_work(call)]
        self._passive = [call for call in ledger.calls if call.id in self._recorded and _does_no_work(call)]
        # This attempt may have failed before it repeated all recorded calls. Those calls may still depend on a step's error, so
        # note the position of the last one.
        self._unreached_after = max((entry.called_after for entry in ledger.matcher.unreached()), default=-1)
        self._interrupted_after = max((call.called_after for call in ledger.calls if self._may_have_run(call)), default=-1)

        self._reopen_unseen_errors()
        reopened_orders = {outcome.order for outcome in reversed(errors) if self._decide_error(outcome)}
        timed_out = any(isinstance(one, TimeoutError) for one in escaped)
        for outcome in outcomes:
            if outcome.is_cancellation and self.entry_of(outcome.call).cancelled_after is not None:
                self._decide_cancellation(outcome, reopened_orders, timed_out)

    def entry_of(self, call: DurableCall) -> Entry:
        assert call.id is not None
        return self._recorded[call.id]

    def pause_ms(self, waits_before: int) -> int:
        """Returns how long to pause before the failed steps run again, for example after a rate limit error.

        The result is the longest pause that any of their errors requires. If it is 0, the attempt fails instead of pausing.
        """
        errors = [(one.call, one.exception) for one in self._ledger.outcomes] + [(one, one.raised) for one in self._began]
        removed = (error for call, error in errors if error and call.id and self._recorded.get(call.id) in self.entries)
        return max((_pause_ms(error, waits_before) for error in removed), default=0)

    def consequences(self) -> set[int]:
        """Returns the journal positions of the errors that are being removed, and of all outcomes that followed from them."""
        found = {entry.order for entry in self.entries if entry.error is not None}
        for entry in sorted(self._recorded.values(), key=lambda one: one.called_after):
            if entry.called_after in found and entry.order:
                found.add(entry.order)
        return found

    def _may_have_run(self, call: DurableCall) -> bool:
        """Whether an earlier attempt may have started this step, and crashed before recording it."""
        is_unrecorded_step = call.kind == "step" and call.id not in self._recorded
        follows_earlier_outcome = call.called_after <= self._ledger.recorded_until
        had_time_to_start = call.called_after < self._ledger.delivered
        return is_unrecorded_step and follows_earlier_outcome and had_time_to_start

    def _reopen_unseen_errors(self) -> None:
        """Marks failed steps to run again if the function never received their errors, for example because it had already
        finished.
        """
        for identity, call in self._ledger.matcher.claims.items():
            entry = self._recorded.get(identity)
            was_seen = call.waiter is not None and call in call.waiter.outcomes
            has_error = entry is not None and entry.error is not None and entry.cancelled_after is None
            if has_error and not was_seen and not self._is_finished_inside(call):
                self.entries[self.entry_of(call)] = None

    def _decide_error(self, outcome: Outcome) -> bool:
        """Decides whether to remove one recorded error so that its step runs again, and returns True if so."""
        call = outcome.call
        is_related = id(outcome.exception) in self._related
        is_followed_earlier = max(self._unreached_after, self._interrupted_after) >= outcome.order
        is_followed = is_followed_earlier or next(self._later(outcome), None) is not None
        responses = self._responses(outcome) if is_related else []
        is_repeated = any((one.group, one.fingerprint) == (call.group, call.fingerprint) for one in responses)
        is_reopened = not is_followed or (is_related and not responses and self._unreached_after != outcome.order)
        if is_reopened:
            self.reopens_cause |= is_related and not is_lasting(self.entry_of(call))
        elif responses and id(outcome.exception) in self._escaped and not is_repeated:
            self.cleaned_up.append((call, responses[-1]))
            is_reopened = self._despite_cleanup
        if is_reopened:
            self.entries[self.entry_of(call)] = None
        return is_reopened

    def _decide_cancellation(self, outcome: Outcome, reopened_orders: set[int], timed_out: bool) -> None:
        """Decides whether a cancelled call runs again in the next attempt.

        It does if the step whose error caused the cancellation runs again, or if the timeout that cancelled it also failed the
        attempt.
        """
        follower = next(self._later(outcome), None)
        if outcome.order in reopened_orders or (timed_out and follower is None and self._unreached_after < outcome.order):
            self.entries[self.entry_of(outcome.call)] = None
        elif timed_out and self._is_own_failure and follower is not None and outcome.call.extra_notes.get("woken"):
            self.cleaned_up.append((outcome.call, follower))
            if self._despite_cleanup:
                self.entries[self.entry_of(outcome.call)] = None

    def _responses(self, outcome: Outcome) -> list[DurableCall]:
        """Returns the calls that started because of the outcome, directly or after calls that do no work, latest first."""
        orders = {outcome.order}
        for call in self._passive:
            if call.called_after in orders and (order := self.entry_of(call).order):
                orders.add(order)
        # A branch that only got the semaphore which the failed one has released does not react to the error.
        return [call for call in self._later(outcome) if call.called_after in orders and not call.was_queued]

    def _later(self, outcome: Outcome) -> Iterator[DurableCall]:
        """Yields the calls that started after the outcome, latest first."""
        for call in reversed(self._began):
            if call.sequence < outcome.sequence:
                return
            has_failed_too = self._despite_cleanup and self.entry_of(call) in self.entries
            if not call.is_inside(outcome.call) and not has_failed_too:
                yield call

    def _is_finished_inside(self, call: DurableCall) -> bool:
        """Whether the call was made inside a step that has completed, and therefore never runs again."""
        outer = call.outer
        while outer is not None and not (outer.id in self._recorded and self.entry_of(outer).status == "completed"):
            outer = outer.outer
        return outer is not None


def _does_no_work(call: DurableCall) -> bool:
    """Returns whether the call only waits or draws a value, so that it cannot have undone anything in an error's handler."""
    return call.kind == "sleep" or call.name in DRAWN_VALUES


def passes_by_itself(error: BaseException) -> bool:
    """Returns whether the error comes from a model call that the SDK itself retries after a pause."""
    return any(_pause_ms(one, 0) for one in _chain(error, stop_at=set()))


def _pause_ms(error: BaseException, waits_before: int) -> int:
    """Returns how long the task should pause before it retries a failed model call, or 0 for most errors.

    The task pauses in two cases. Either the SDK passed a provider's rate limit error on to the model's client library, or the
    response was cut off to stay within a rate limit or the step's share of the budget.
    """
    if isinstance(error, BudgetExhausted):
        return int(error.attempt_retryable)
    return (provider_errors.is_passed_on(error) and provider_errors.rate_limited_ms(error, waits_before)) or 0


def is_lasting(entry: Entry) -> bool:
    """Whether the entry's error is permanent, so that its call runs again only if someone retries the task manually."""
    if entry.error is None or entry.cancelled_after is not None:
        return False
    return entry.child_id is not None or not entry.error["code"].startswith(failures.RAISED)


def _chain(error: BaseException, stop_at: set[int]) -> Iterator[BaseException]:
    """Yields the exception, the members of its groups, and their causes. Causes of the exceptions in `stop_at` are skipped."""
    seen = set()
    todo = [error]
    while todo:
        if id(one := todo.pop()) in seen:
            continue
        seen.add(id(one))
        yield one
        todo += one.exceptions if isinstance(one, BaseExceptionGroup) else ()
        if id(one) not in stop_at:
            todo += [
                cause for cause in (one.__cause__, one.__context__, provider_errors.step_error_behind(one)) if cause is not None
            ]
