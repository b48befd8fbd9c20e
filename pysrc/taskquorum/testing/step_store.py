"""An in-memory journal for one task, which implements the server side of the `/tasks/{id}/steps` requests.

As in the cluster, an outcome is never overwritten, and every change gives a row the next number. Rows are replaced rather than
mutated, so a page that has been returned never changes.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from taskquorum.common.protocol import CLOSE_SIGNAL
from taskquorum.common.rewind import OUTCOMES as OUTCOMES
from taskquorum.common.rewind import EntryId as EntryId
from taskquorum.common.rewind import entry_id as entry_id
from taskquorum.common.rewind import is_detail_row, is_input_row
from taskquorum.common.yes_or_no import YES_OR_NO, suits_yes_or_no
from taskquorum.errors import ConflictError, InvalidError, StaleEpochError

type Row = dict[str, Any]
"""An entry as `GET /tasks/{id}/steps` shows it."""

WAITING: Final = ("sleeping", "called", "asked")
WARNINGS_MAX: Final = 32
_DESCRIPTION: Final = ("kind", "called_after", "parent", "notes")
_MARKS: Final = ("cancel", "reopen", "reopen_at_retry", "defer")
_KEPT: Final = (*_DESCRIPTION, "cancelled_after", "question", "reopened", "reopens_at_retry")
_WRITTEN_OVER: Final = {
    "completed": ("open", "begun", "sleeping", "asked"),
    "failed": ("open", "begun", "sleeping", "asked"),
    "begun": ("open", "begun"),
    "sleeping": ("open", "begun"),
    "asked": ("open",),
    "open": (),
}
"""For each status of a record, the statuses of an existing row that it may replace."""


def seconds_of(moment: str) -> float:
    """Converts an RFC 3339 time to seconds since 1970."""
    return datetime.fromisoformat(moment).timestamp()


class StepStore:
    """The entries, open questions and queued signals of one task. Not thread-safe.

    Args:
        clock: Returns the time in seconds since 1970. It serves as both cluster time and wall time.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.rows: dict[EntryId, Row] = {}
        """The journal's rows, ordered by number."""
        self.effects: set[EntryId] = set()
        self.open_calls: dict[EntryId, Mapping[str, Any]] = {}
        """The request body of each child task that has not finished, by journal entry."""
        self.cancelled_calls: set[EntryId] = set()
        """The entries of unfinished child tasks whose cancellation has been requested."""
        self.questions: dict[EntryId, dict[str, Any]] = {}
        """The open questions and signal waits, oldest first, as `GET /tasks/{id}` shows them."""
        self.notes: Mapping[str, Any] = {}
        self.warnings: list[Mapping[str, str]] = []
        self.places: dict[str, int] = {}
        """Number of concurrent calls that each quota allows. A quota that is not listed has no limit."""
        self.epoch = 0
        self.generation = 0
        self.last_number = 0
        self.first_entry_number = 0
        """The number of the first entry that has a `kind`, or 0 if there is none."""
        self.last_called_after = 0
        self.last_answer_number = 0
        self.calls_ended = 0
        self.failures = 0
        self.max_attempts = 3
        self.data_version = 0
        self.checkpoint_number = 0
        """The value of `last_number` when the newest checkpoint was saved."""
        self.rewound_after: int | None = None
        self._last_sequence = (0, 0)
        self._children_made = self.questions_asked = 0
        self._closed_signals: set[str] = set()
        self._signals: defaultdict[str, deque[Any]] = defaultdict(deque)
        self._took_signal: set[EntryId] = set()
        self._returned_signal: set[EntryId] = set()
        self._holders: dict[EntryId, tuple[str, bool]] = {}
        """For each step that has reserved capacity, its quota and whether it borrows that capacity from an enclosing step."""

    @property
    def cluster_us(self) -> int:
        return round(self.clock() * 1e6)

    @property
    def shown_rows(self) -> list[Row]:
        """The rows that the API returns. Old-format rows that only reserve a child task's id are hidden."""
        is_shown = {"kind", "reopened", "cancelled_after"}.intersection
        return [row for row in self.rows.values() if row["status"] != "open" or "child_id" not in row or is_shown(row)]

    # ---- requests ---------------------------------------------------------------------------------

    def page(self, after: int = 0) -> dict[str, Any]:
        """Handles `GET /tasks/{id}/steps`."""
        return {
            "generation": self.generation,
            "submit_revision": 1,
            "calls_ended": self.calls_ended,
            "cluster_us": self.cluster_us,
            "items": [row for row in self.shown_rows if row["number"] > after],
            "next_after": None,
            "last_number": self.last_number,
            "last_sequence": self._last_sequence[1] if self._last_sequence[0] == self.epoch else 0,
            "notes": self.notes,
            "failures": self.failures,
            "max_attempts": self.max_attempts,
            "data_version": self.data_version,
            **({} if self.rewound_after is None else {"rewound_after": self.rewound_after}),
        }

    def record(self, body: Mapping[str, Any]) -> dict[str, Any]:
        """Handles `POST /tasks/{id}/steps`."""
        self._check_generation(body)
        for position, record in enumerate(body["steps"]):
            _validate(record, f"/steps/{position}")
        if body.get("sequence"):
            if (self.epoch, body["sequence"]) <= self._last_sequence:
                return self._response(replayed=True)
            self._last_sequence = (self.epoch, body["sequence"])
        self._note_new_entries(body["steps"])
        written = [self._apply(record) for record in body["steps"]]
        self._hand_out_signals()
        self.notes = body.get("notes", self.notes)
        for warning in body.get("warnings", ()):
            self.warn(**warning)
        return self._response(replayed=not all(written))

    def call(self, body: Mapping[str, Any]) -> dict[str, Any]:
        """Handles `POST /tasks/{id}/steps/call`."""
        self._check_generation(body)
        self._note_new_entries(body["calls"])
        replayed = False
        for call in body["calls"]:
            entry = entry_id(call)
            row = self.rows.get(entry)
            if row is not None and row["status"] != "open":
                replayed = True
                continue
            self._children_made += 1
            child_id = (row or {}).get("child_id", f"00000000-0000-7000-8000-{self._children_made:012x}")
            self.open_calls[entry] = call.get("task") or call["graph"]
            self.rewrite(entry, call, status="called", child_id=child_id)
        return self._response(replayed)

    def begin(self, body: Mapping[str, Any]) -> dict[str, Any]:
        """Handles `POST /tasks/{id}/steps/begin`. It responds immediately and ignores `wait_ms`."""
        self._check_generation(body)
        entry = entry_id(body)
        quota = body.get("quota", "")
        borrows = body.get("borrows", False)
        if entry in self.rows and self.rows[entry]["status"] not in ("open", "begun"):
            return self._response(replayed=True)
        if entry not in self._holders:
            taken = sum(held == (quota, False) for held in self._holders.values())
            if not borrows and taken >= self.places.get(quota, taken + 1):
                return self._response(held_back="quota")
            self._holders[entry] = (quota, borrows)
        return self._response()

    def forget(self, body: Mapping[str, Any]) -> dict[str, Any]:
        """Handles `POST /tasks/{id}/steps/forget`. The caller saves the checkpoint."""
        if body.get("generation", 0) != self.generation:
            return self._response(replayed=True)
        if self.open_calls or self.questions or self._holders:
            raise ConflictError(
                "the steps cannot be deleted while steps, child tasks or questions are in progress. Await them first.",
                code="wrong_state",
            )
        for entry in list(self.rows):
            self.delete(entry)
        self.notes = body.get("notes", {})
        self.generation += 1
        return self._response()

    # ---- events outside the attempt ---------------------------------------------------------------

    def end_call(self, entry: EntryId, outcome: Mapping[str, Any]) -> None:
        """Records the outcome of a child task. `outcome` has `status`, and either `result` or `error`."""
        del self.open_calls[entry]
        self.cancelled_calls.discard(entry)
        self.calls_ended += 1
        self.rewrite(entry, {}, child_id=self.rows[entry]["child_id"], arrived_cluster_us=self.cluster_us, **outcome)

    def answer(self, entry: EntryId, value: Any) -> None:
        """Completes an open question or signal wait."""
        self.rewrite(entry, {}, status="completed", result=value, arrived_cluster_us=self.cluster_us)
        self.last_answer_number = self.last_number

    def restore(self, page: Mapping[str, Any]) -> None:
        """Fills an empty journal with the rows of a task that has run in a cluster."""
        needed = (one for one in page["items"] if not is_input_row(one) or is_detail_row(one))
        for row in sorted(needed, key=lambda one: one["number"]):
            entry = entry_id(row)
            self.rows[entry] = dict(row)
            self.last_called_after = max(self.last_called_after, row.get("called_after", 0))
            self.last_number = max(self.last_number, row["number"])
            if "kind" in row:
                self.first_entry_number = self.first_entry_number or row["number"]
            if row.get("kind") == "effect" or row["status"] == "begun":
                self.effects.add(entry)
            if row["status"] == "asked":
                asked = {name: one for name, one in row.get("question", {}).items() if one is not None or name == "otherwise"}
                self.questions[entry] = self.rows[entry]["question"] = {"id": row["number"], "name": row["name"], **asked}
        self.notes = page.get("notes", {})
        self.generation = page.get("generation", 0)
        self.calls_ended = page.get("calls_ended", 0)
        self.data_version = page.get("data_version", 0)
        self.rewound_after = page.get("rewound_after")

    def send_signal(self, name: str, value: Any) -> None:
        """Queues a signal that is addressed to this task."""
        if name in self._closed_signals:
            raise ConflictError(f"the task no longer accepts the signal {name}. Submit a new task for it", code="wrong_state")
        self._signals[name].append(value)
        self._hand_out_signals()

    def return_signal(self, entry: EntryId) -> None:
        """Undoes a wait for a signal, before a retry deletes its entry."""
        row = self.rows[entry]
        if entry in self._took_signal:
            self._signals[row["question"]["signal"]].appendleft(row["result"])
        elif row.get("question", {}).get("signal") == CLOSE_SIGNAL:
            self._closed_signals.discard(row["question"]["name"])

    def warn(self, code: str, message: str) -> None:
        if (warning := {"code": code, "message": message}) not in self.warnings and len(self.warnings) < WARNINGS_MAX:
            self.warnings.append(warning)

    def warn_about_unread_signals(self) -> None:
        if listed := ", ".join([f"{name} ({len(queue)})" for name, queue in self._signals.items() if queue][:3]):
            self.warn(
                "signals_unread", f"The task completed with unread signals: {listed}. Call ctx.close_signal before it returns."
            )

    def release_places(self) -> None:
        """Releases all quota capacity that the attempt's steps have reserved. Called when an attempt has finished."""
        self._holders.clear()

    # ---- rows -------------------------------------------------------------------------------------

    def rewrite(self, entry: EntryId, record: Mapping[str, Any], **state: Any) -> None:
        """Replaces the status and outcome of a journal entry.

        The fields that describe the call, and its cancellation and retry flags, are kept unless new values are given.
        """
        before = self.rows.get(entry, {})
        row: Row = {name: before[name] for name in _KEPT if name in before}
        row.update({name: record[name] for name in _DESCRIPTION if name in record}, **state)
        if row["status"] in OUTCOMES:
            row.pop("reopened", None)
            if "kind" in row:
                row["order"] = self.last_number + 1
        self._put(entry, row)

    def mark(self, entry: EntryId, without: tuple[str, ...] = (), **marks: Any) -> None:
        """Sets or removes fields of a journal row, such as its cancellation flag, and gives the row the next number.

        If the row has an outcome, the order in which a replay delivers that outcome does not change.
        """
        before = self.rows[entry]
        order = {"order": before["number"]} if before["status"] in OUTCOMES else {}
        self._put(entry, {name: value for name, value in {**order, **before, **marks}.items() if name not in without})

    def reopen(self, entry: EntryId, status: str | None = None) -> None:
        """Removes an entry's cancellation mark and error, so that it runs again. Passing `status` also removes its result."""
        before = self.rows[entry]["status"]
        marks = ("cancelled_after", "reopens_at_retry", "rewound")
        if status or before in ("failed", "asked") or entry in self._returned_signal:
            self._returned_signal.discard(entry)
            status = status or ("begun" if entry in self.effects else "open")
            self.mark(
                entry,
                (*marks, "order", "error", "result", "cost", "until_cluster_us", "arrived_cluster_us"),
                status=status,
                reopened=True,
            )
        elif before == "completed":
            self.mark(entry, marks, order=self.last_number + 1, reopened=True)
        else:
            self.mark(entry, marks, reopened=True)

    def delete(self, entry: EntryId) -> None:
        del self.rows[entry]
        self.open_calls.pop(entry, None)
        self.questions.pop(entry, None)
        for entries in (self.effects, self.cancelled_calls, self._took_signal, self._returned_signal):
            entries.discard(entry)

    def _put(self, entry: EntryId, row: Row) -> None:
        self.last_number += 1
        row.update(number=self.last_number, name=entry[0], key=entry[1], n=entry[2], epoch=self.epoch)
        self.rows.pop(entry, None)
        self.rows[entry] = row
        self.last_called_after = max(self.last_called_after, row.get("called_after", 0))
        if row["status"] != "asked":
            self.questions.pop(entry, None)

    # ---- records ----------------------------------------------------------------------------------

    def _apply(self, record: Mapping[str, Any]) -> bool:
        """Applies one record. Returns False if the record was ignored."""
        entry = entry_id(record)
        status = record.get("status", "completed")
        row = self.rows.get(entry)
        if status == "abandoned":
            self._holders.pop(entry, None)
            return row is None or row["status"] in ("open", "begun")
        if status == "cancel":
            return self._cancel(entry, record)
        if _is_passed_over(status, row):
            return False
        if status == "reopen" and _has_undelivered_failure(self.rows[entry]):
            self.mark(entry, ("cancelled_after", "reopens_at_retry"), order=self.last_number + 1, reopened=True)
        elif status == "reopen":
            self.reopen(entry)
        elif status == "reopen_at_retry":
            self.mark(entry, reopens_at_retry=True)
        elif status == "defer":
            self.mark(entry, order=self.last_number + 1)
        elif status in OUTCOMES:
            self._finish(entry, status, record)
        elif status == "sleeping":
            self._sleep(entry, record)
        elif status == "asked":
            self._ask(entry, record)
        else:
            self.effects.update([entry] if status == "begun" else [])
            self.rewrite(entry, record, status=status)
        return True

    def _finish(self, entry: EntryId, status: str, record: Mapping[str, Any]) -> None:
        self._holders.pop(entry, None)
        outcome = {"result": record.get("result")} if status == "completed" else {"error": {"message": "", **record["error"]}}
        if record.get("cost"):
            outcome["cost"] = record["cost"]
        if status == "completed" and record.get("advances"):
            self.failures = 0
        self.rewrite(entry, record, status=status, **outcome)
        if self.rows[entry].get("kind") == "effect":
            self.effects.add(entry)

    def _sleep(self, entry: EntryId, record: Mapping[str, Any]) -> None:
        seconds = max(0.0, seconds_of(record["until"]) - self.clock()) if "until" in record else record.get("sleep_ms", 0) / 1000
        self.rewrite(entry, record, status="sleeping", until_cluster_us=self.cluster_us + round(seconds * 1e6))

    def _ask(self, entry: EntryId, record: Mapping[str, Any]) -> None:
        question = {**record["question"], "asked_at": datetime.fromtimestamp(self.clock(), UTC).isoformat()}
        question["name"] = question.get("name") or question.get("signal", "")
        question["id"] = self.last_number + 1
        if "schema" not in question and not question.get("signal") and suits_yes_or_no(question.get("otherwise")):
            question["schema"] = YES_OR_NO
        self.rewrite(entry, record, status="asked", question=question)
        self.questions[entry] = question
        self.questions_asked += bool(question.get("prompt"))
        self._closed_signals.discard(question.get("signal", ""))

    def _cancel(self, entry: EntryId, record: Mapping[str, Any]) -> bool:
        row = self.rows.get(entry)
        after = record.get("cancelled_after", 0)
        if row is not None and "cancelled_after" in row:
            return False
        self._holders.pop(entry, None)
        if row is None or row["status"] == "asked":
            self.rewrite(entry, record, status="open", cancelled_after=after)
        else:
            self.mark(entry, cancelled_after=after, **{name: record[name] for name in _DESCRIPTION if name in record})
        if record.get("cancel_child") and entry in self.open_calls:
            self.cancelled_calls.add(entry)
        if row is not None and entry in self._took_signal:
            self._took_signal.remove(entry)
            self._returned_signal.add(entry)
            self._signals[row["question"]["signal"]].appendleft(row["result"])
        return True

    def _hand_out_signals(self) -> None:
        for entry, question in list(self.questions.items()):
            if question.get("signal") == CLOSE_SIGNAL:
                self.answer(entry, is_empty := not self._signals.get(question["name"]))
                self._closed_signals.update([question["name"]] * is_empty)
            elif queue := self._signals.get(question.get("signal", "")):
                self._took_signal.add(entry)
                self.answer(entry, queue.popleft())

    def _note_new_entries(self, records: Iterable[Mapping[str, Any]]) -> None:
        if not self.first_entry_number and any("kind" in record or record.get("status") in _MARKS for record in records):
            self.first_entry_number = self.last_number + 1

    def _check_generation(self, body: Mapping[str, Any]) -> None:
        if body.get("generation", 0) != self.generation:
            raise StaleEpochError(
                "the request refers to steps that forget_steps or a retry has since deleted. Reload the task's steps."
            )

    def _response(self, replayed: bool = False, held_back: str | None = None) -> dict[str, Any]:
        return {
            "replayed": replayed,
            "held_back": held_back,
            "wait_ms": 0,
            "calls_ended": self.calls_ended,
            "cluster_us": self.cluster_us,
            "last_number": self.last_number,
        }


def _has_undelivered_failure(row: Row) -> bool:
    """Whether the row holds the failure of a child that the function never received, because it cancelled the call first."""
    return "cancelled_after" in row and "child_id" in row and row["status"] == "failed" and row["error"]["code"] != "cancelled"


def _is_passed_over(status: str, row: Row | None) -> bool:
    if status == "defer":
        return row is None or "arrived_cluster_us" not in row
    if status in ("reopen", "reopen_at_retry"):
        return row is None or (status == "reopen_at_retry" and "reopens_at_retry" in row)
    return row is not None and (row["status"] not in _WRITTEN_OVER[status] or (status == "asked" and "cancelled_after" in row))


def _validate(record: Mapping[str, Any], where: str) -> None:
    status = record.get("status", "completed")
    if status not in (*_WRITTEN_OVER, *_MARKS, "abandoned"):
        raise InvalidError(
            f"a step record's status must be one of {', '.join((*_WRITTEN_OVER, *_MARKS, 'abandoned'))}, got {status!r}",
            field=f"{where}/status",
        )
    if ("error" in record) != (status == "failed"):
        raise InvalidError(
            "a step record must have an error if its status is failed, and must not have one otherwise", field=f"{where}/error"
        )
    if status == "asked":
        validate_question(record.get("question", {}), f"{where}/question")


def validate_question(question: Mapping[str, Any], where: str = "") -> None:
    """Raises InvalidError for a question that the cluster would reject. Schemas are not checked."""
    if not question.get("prompt") and not question.get("signal"):
        raise InvalidError(
            "a question must have a non-empty prompt or the name of a signal to wait for",
            code="missing_field",
            field=f"{where}/prompt",
        )
    if "otherwise" in question and "deadline" not in question:
        raise InvalidError(
            "otherwise= is only used when a deadline passes. Pass deadline= as well, or remove otherwise=.",
            field=f"{where}/otherwise",
        )
