"""Gives questions the answers that releases before machine version 7 stored outside the journal."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.common.json_values import encode


class _Engine(Protocol):
    """The methods of `Replay` that this part may call."""

    def create(self, call: DurableCall) -> None: ...
    def deliver(self, call: DurableCall, entry: Entry) -> bool: ...
    def match_loosely(
        self, calls: Iterable[DurableCall], allowed: Callable[[Entry], bool], *, only_one: bool = False
    ) -> bool: ...
    def write_first(self, wire: dict[str, object], result: bytes | None = None) -> None: ...


class LegacyAnswers:
    """Hands out each such answer once, and copies it into the journal."""

    def __init__(self, ledger: Ledger, engine: _Engine, answers: Callable[[], Sequence[Mapping[str, Any]]]) -> None:
        self._ledger = ledger
        self._engine = engine
        self._answers = answers
        self._used = {one.notes["old_answer"] - 1 for one in ledger.history.entries.values() if "old_answer" in one.notes}

    def answer(self, call: DurableCall) -> bool:
        """Answers a question with the next unused answer of the same name that an earlier release stored outside the journal.

        Returns whether there was such an answer.
        """
        ledger = self._ledger
        if call.kind not in ("question", "signal") or not self._answers():
            return False
        given = [index for index, answer in enumerate(self._answers()) if answer["name"] == call.name]
        if given and self._engine.match_loosely([call], lambda entry: "old_answer" in entry.notes):
            return True
        unused = [index for index in given if index not in self._used]
        if not unused or (len(unused) > 1 and self._may_belong_to_other_steps(call)):
            return False
        self._used.add(unused[0])
        call.fingerprint = None
        call.is_ordered = False
        call.start()
        call.extra_notes["old_answer"] = unused[0] + 1
        self._engine.create(call)
        result = encode(self._answers()[unused[0]]["value"], "answer")
        self._engine.write_first(ledger.record_of(call, "completed"), result)
        assert call.id is not None
        self._engine.deliver(call, Entry(call.id, number=ledger.recorded_until + 1, status="completed", result=result))
        return True

    def _may_belong_to_other_steps(self, call: DurableCall) -> bool:
        """Returns whether an answer from an earlier release may already have been used by another step with the same name.

        Such answers do not record which step asked for them, so it is safer to ask again.
        """
        if call.outer is None:
            return False
        entries = self._ledger.history.entries.values()
        return any(one.is_legacy and one.has_outcome and one.id.name == call.outer.name for one in entries)
