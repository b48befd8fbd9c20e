"""A task's history as a table, in which a call finds the outcome of a recorded call with the same request."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import Any, Final

from taskquorum.agent.replay.call import THREAD, DurableCall, ModelWork
from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.step_inputs.digests import BRANCH, differing
from taskquorum.agent.step_inputs.request_digests import UNKNOWN, is_bookkeeping
from taskquorum.common.session_ranges import digest_of
from taskquorum.common.task_history import TaskHistory
from taskquorum.common.yes_or_no import YES_OR_NO, suits_yes_or_no
from taskquorum.testing.step_retry import restore_last_error
from taskquorum.testing.step_store import StepStore

_FINGERPRINT_LENGTH: Final = 16
_Index = tuple[str | None, ...]


def is_model_call(call: DurableCall) -> bool:
    function: object = call.work and call.work.function
    return isinstance(function, ModelWork)


class Records:
    """Each record can be taken once."""

    def __init__(self, recorded: TaskHistory) -> None:
        store = StepStore(lambda: 0.0)
        store.restore(recorded.journal)
        if recorded.task["status"] == "failed":
            restore_last_error(store)
        self.history = History()
        self.history.add(store.page())
        self._rows = store.rows
        self._inner: defaultdict[StepId | None, list[Entry]] = defaultdict(list)
        self._indexed: defaultdict[_Index, dict[Entry, None]] = defaultdict(dict)
        self.unused: dict[Entry, None] = {}
        for entry in sorted(self.history.entries.values(), key=lambda one: (one.called_after, one.id.n, one.number)):
            self._inner[entry.parent].append(entry)
            if entry.has_outcome or entry.cancelled_after is not None or entry.status == "asked":
                self.unused[entry] = None
                for index in _indexes_of(entry):
                    self._indexed[index][entry] = None

    @property
    def is_from_other_sdk(self) -> bool:
        """Whether TypeScript or an early release has written the journal."""
        fingerprints = filter(None, (entry.notes.get("fingerprint") for entry in self.history.entries.values()))
        has_foreign_fingerprint = any(len(one) != _FINGERPRINT_LENGTH for one in fingerprints)
        return has_foreign_fingerprint or any(entry.is_legacy for entry in self.history.entries.values())

    def take(self, call: DurableCall) -> Entry | None:
        """Returns a record of the same request, preferably from the same place in the function."""
        if call.kind == "question" and (approved := _approved_call(call.name, call.request.get("question"))) is not None:
            return self._taken(next((entry for entry in self._indexed["question",] if self._approves(entry, approved)), None))
        request = (call.kind, call.name, call.extra_notes.get("request") or call.fingerprint)
        indexes: list[_Index] = [(*request, call.key, call.branch), (*request, call.key)]
        if not _is_told_apart_by_key(call):
            indexes.append(request)
        candidates = (entry for index in indexes for entry in self._indexed[index])
        return self._taken(next((entry for entry in candidates if self._has_same_inputs(call, entry)), None))

    def take_namesake(self, call: DurableCall) -> Entry | None:
        """Returns a record with the call's kind and name, whatever its request was."""
        return self._taken(next(iter(self._indexed[call.kind, call.name]), None))

    def take_inside(self, entry: Entry) -> Iterator[Entry]:
        """Yields the records of the calls that a step has made, at any depth."""
        for inner in self._inner.pop(entry.id, ()):
            self._taken(inner)
            yield inner
            yield from self.take_inside(inner)

    def unasked_before(self, effect: Entry) -> Entry | None:
        """Returns a question that the effect's branch had waited for, and has not asked now. A graph may skip its questions."""
        for question in self._indexed["question",]:
            if question.called_after > effect.called_after:
                break
            is_same_branch = question.notes.get("branch") == effect.notes.get("branch") != THREAD
            is_plain = question.parent is None and "request" not in question.notes
            if is_same_branch and is_plain and 0 < question.order <= effect.called_after:
                return question
        return None

    def lacks_digest(self, call: DurableCall) -> bool:
        """Returns whether a record with the step's name exists, but cannot be compared with it."""
        entry = next(iter(self._indexed[call.kind, call.name]), None)
        if entry is None or call.work is None or is_bookkeeping(call.work.function):
            return False
        if "request" in call.extra_notes:
            return UNKNOWN in (call.extra_notes["request"], entry.notes.get("request", UNKNOWN))
        return not call.work.only_reads and (call.fingerprint is None or "fingerprint" not in entry.notes)

    def cost_of(self, entry: Entry) -> Counter[str]:
        return Counter(self._row(entry).get("cost", {}))

    def _row(self, entry: Entry) -> Mapping[str, Any]:
        return self._rows[entry.id]

    def _approves(self, entry: Entry, call: Mapping[str, Any]) -> bool:
        return _approved_call(entry.id.name, self._row(entry).get("question")) == call

    def _has_same_inputs(self, call: DurableCall, entry: Entry) -> bool:
        row = self._row(entry)
        if call.kind in ("question", "signal") and "question" in row:
            before = row["question"]
            now = call.request["question"]
            may_be_default = "otherwise" in before and before["otherwise"] == row.get("result") and not row.get("answered_by")
            if may_be_default and ("otherwise" not in now or now["otherwise"] != before["otherwise"]):
                return False
            # Earlier releases recorded no schema for a yes-or-no question.
            was_yes_or_no = before.get("schema") is None and suits_yes_or_no(row.get("result"))
            if was_yes_or_no and now.get("schema") == YES_OR_NO:
                before = before | {"schema": YES_OR_NO}
            return all((before.get(name) or None) == (now.get(name) or None) for name in ("prompt", "schema"))
        if call.kind == "effect" and call.fingerprint != entry.notes.get("fingerprint"):
            return False
        return is_model_call(call) or set(differing(call.inputs, entry.notes)) <= {BRANCH}

    def _taken(self, entry: Entry | None) -> Entry | None:
        if entry is not None and entry in self.unused:
            del self.unused[entry]
            for index in _indexes_of(entry):
                del self._indexed[index][entry]
        return entry


def _approved_call(name: str, question: Any) -> dict[str, Any] | None:
    """Describes the tool call about which `chat_turn` asks the page, without its id, which is new in every response."""
    match question:
        case {"prompt": prompt, "schema": {"examples": [{"toolCallId": call_id, **call}]}} if name == f"ui:{call_id}":
            return {"prompt": prompt, "call": digest_of([call])}
    return None


def _indexes_of(entry: Entry) -> list[_Index]:
    name = (entry.kind, entry.id.name)
    request = (*name, entry.notes.get("request") or entry.notes.get("fingerprint"))
    return [(entry.kind,), name, request, (*request, entry.id.key), (*request, entry.id.key, entry.notes.get("branch", ""))]


def _is_told_apart_by_key(call: DurableCall) -> bool:
    """Returns True for a step without inputs, whose key is all that says what it does."""
    is_adapters = call.kind == "step" and "request" in call.extra_notes
    has_inputs = is_adapters or call.has_match or call.inputs.keys() - {BRANCH}
    return call.work is not None and call.has_own_key and not has_inputs
