"""Simulates the lifecycle of one task in memory. It serves the same requests for attempts, waits and answers as a cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from taskquorum.common.json_values import encode
from taskquorum.common.rewind import has_run_work, is_failed_child, numbered, position
from taskquorum.common.yes_or_no import YES_OR_NO, not_yes_or_no, question_id_needed
from taskquorum.errors import ConflictError, NotFoundError, StaleEpochError
from taskquorum.testing.step_retry import reopen_for_retry, rewind, rewind_to_calls
from taskquorum.testing.step_store import EntryId, StepStore, seconds_of, validate_question

ENDED: Final = ("completed", "failed", "cancelled")
SUSPENDED: Final = ("delayed", "waiting", "input_required")
_WAITING_ROUTES: Final = ("steps/call", "steps/graph", "steps/await", "suspend")
_QUESTION_FIELDS: Final = ("name", "prompt", "signal", "schema", "deadline", "otherwise")


class MemoryTask:
    """The cluster's view of one task, kept in memory. Not thread-safe.

    Timers do not fire by themselves. `advance` applies the timers and deadlines that are due, and `next_due` returns the time of
    the next one. The owner of this object must run its child tasks and report their outcomes to `store.end_call`.
    """

    def __init__(self, clock: Callable[[], float], task_id: str, task_type: str = "test", checkpoint: Any = None) -> None:
        self.store = StepStore(clock)
        self.task_id = task_id
        self.task_type = task_type
        self.checkpoint = checkpoint
        self.status = "ready"
        self.attempt = 0
        self.error: Mapping[str, Any] | None = None
        self.answers: list[dict[str, Any]] = []
        """The answers to questions that were asked through the older `/suspend` route, which stores them outside the journal."""
        self.old_question: dict[str, Any] | None = None
        """The open question that was asked through the older `/suspend` route, if there is one."""
        self.cancel_requested = False
        self.defers_deadline: Callable[[Mapping[str, Any]], bool] | None = None
        """An optional callback that returns True to keep a question open beyond its deadline."""
        self._awaited: Mapping[str, Any] = {}
        self._awaited_epoch = 0
        self._may_clean_up = False
        self._has_steps = False
        self._has_forgotten_steps = False
        self._is_last_attempt = False
        self._cancelled_at_number: int | None = None
        """The number of the journal's last row when the task was cancelled."""
        self._shown: dict[int, int] = {}
        """For each epoch, the id of the question that was shown in the task's `waits_for` field."""
        self._last_shown: int | None = None

    @property
    def checkpoint(self) -> Any:
        return self._checkpoint

    @checkpoint.setter
    def checkpoint(self, checkpoint: Any) -> None:
        self._checkpoint = checkpoint
        self.store.checkpoint_number = self.store.last_number

    # ---- attempts ---------------------------------------------------------------------------------

    def assign(self) -> dict[str, Any]:
        """Starts the next attempt, and returns its assignment."""
        self.attempt += 1
        self.store.epoch += 1
        self.store.release_places()
        self.status = "cancelling" if self.cancel_requested else "running"
        self._awaited = {}
        return {
            "task_id": self.task_id,
            "task_type": self.task_type,
            "epoch": self.store.epoch,
            "attempt": self.attempt,
            "has_steps": self._has_steps,
            "checkpoint": self.checkpoint,
            "answers": list(self.answers),
            **({"cancel_requested": True} if self.cancel_requested else {}),
        }

    def restore(self, task: Mapping[str, Any], journal: Mapping[str, Any]) -> None:
        """Takes over the identity and the steps of a task that has run in a cluster."""
        self.store.restore(journal)
        self.task_id = task["id"]
        self.task_type = task["task_type"]
        self._has_steps = True
        self.attempt = max(0, task.get("attempts", 0) - (task["status"] in (*ENDED, "running")))
        self.store.epoch = max((row["epoch"] for row in journal["items"]), default=0)

    def complete(self) -> None:
        self.status = "completed"
        self.store.warn_about_unread_signals()

    def fail(self, error: Mapping[str, Any]) -> None:
        """Fails the attempt. The task becomes ready again if the error is retryable and it has attempts left."""
        self.error = error
        self.store.failures += not self.cancel_requested
        is_retried = error.get("retryable", True) and self.store.failures < self.store.max_attempts
        self.status = "cancelled" if self.cancel_requested else "ready" if is_retried else "failed"
        self._may_clean_up |= self.store.first_entry_number > 0

    def lose(self) -> None:
        """Revokes the attempt, as the cluster does when an agent has died."""
        if self.status not in (*ENDED, *SUSPENDED):
            self.status = "cancelled" if self.cancel_requested else "ready"
            self._may_clean_up |= self.store.first_entry_number > 0

    # ---- time -------------------------------------------------------------------------------------

    def next_due(self) -> float | None:
        """Returns the time of the next wake-up timer or deadline, if there is one."""
        times = [seconds_of(question["deadline"]) for question in self.open_questions if "deadline" in question]
        if self.status in SUSPENDED and self._awaited.get("until_cluster_us"):
            times.append(self._awaited["until_cluster_us"] / 1e6)
        return min(times, default=None)

    def advance(self) -> str:
        """Applies the deadlines that have passed, wakes the task if one of its conditions holds, and returns its status."""
        for question in self.open_questions:
            is_due = "deadline" in question and seconds_of(question["deadline"]) <= self.store.clock()
            if is_due and self.status not in ENDED and not (self.defers_deadline and self.defers_deadline(question)):
                if "otherwise" in question:
                    self._complete(question, question["otherwise"])
                else:
                    message = (
                        f"the question {question['name']!r} was not answered before its deadline. Answer it earlier, or "
                        "pass otherwise= to give it a default."
                    )
                    self.status = "failed"
                    self.error = {"code": "input_timeout", "message": message, "retryable": False}
        if self.status in SUSPENDED and self.old_question is None:
            self.status = self._waiting_status()
            if self.status == "input_required":
                self._last_shown = self._shown[self.store.epoch] = to_show(self.open_questions)["id"]
        return self.status

    def _waiting_status(self) -> str:
        store = self.store
        awaited = self._awaited
        calls = awaited.get("calls_ended", 0)
        until_us = awaited.get("until_cluster_us", 0)
        is_new = "seen_number" in awaited
        has_calls = calls and (store.calls_ended >= calls or not store.open_calls)
        has_answer = is_new and store.last_answer_number > awaited["seen_number"]
        if has_calls or has_answer or awaited.get("needs") or 0 < until_us <= store.cluster_us:
            return "ready"
        if is_new and store.questions:
            return "input_required"
        return "waiting" if calls else "delayed" if until_us else "ready"

    # ---- requests ---------------------------------------------------------------------------------

    @property
    def open_questions(self) -> list[dict[str, Any]]:
        """The open questions and signal waits, oldest first."""
        return [self.old_question] if self.old_question is not None else list(self.store.questions.values())

    def request(self, method: str, path: str, body: Any = None, query: Mapping[str, Any] | None = None) -> Any:
        """Handles a decoded request whose path starts with `/tasks/{id}`. Raises ProblemError as the cluster would."""
        route = "/".join(path.split("/")[3:])
        query = query or {}
        self.advance()
        if method == "GET" and route in ("", "steps"):
            return self.store.page(int(query.get("after", 0))) if route else self.shown()
        if route.startswith("steps") or route == "suspend":
            response = self._from_attempt(route, body)
        else:
            response = self._from_client(route, body, query)
        self.advance()
        return {**self.shown(), **response} if "replayed" not in response else response

    def shown(self) -> dict[str, Any]:
        """Returns the journal-related fields of the response to `GET /tasks/{id}`."""
        shown: dict[str, Any] = {"id": self.task_id, "status": self.status, "epoch": self.store.epoch}
        if self.store.questions and self.status not in ENDED:
            shown["questions"] = list(self.store.questions.values())
        if self.status == "input_required":
            shown["waits_for"] = to_show(self.open_questions)
        if self.store.warnings:
            shown["warnings"] = list(self.store.warnings)
        return shown

    def _from_attempt(self, route: str, body: Mapping[str, Any]) -> dict[str, Any]:
        if route == "steps/await" and body["epoch"] == self._awaited_epoch:
            return {}
        if body["epoch"] != self.store.epoch or self.status not in ("running", "cancelling"):
            raise StaleEpochError(f"the attempt with epoch {body['epoch']} no longer holds the task. Stop working on it.")
        may_suspend = "seen_number" in body and not self._is_last_attempt
        if self.status == "cancelling" and route in _WAITING_ROUTES and not may_suspend:
            raise ConflictError(
                "the task is being cancelled, so it cannot wait or start child tasks. Clean up and return instead.",
                code="wrong_state",
                task_status="cancelling",
            )
        self._has_steps |= route != "suspend"
        match route:
            case "steps":
                return self.store.record(body)
            case "steps/call":
                return self.store.call(body)
            case "steps/graph":
                return self.store.call({**body, "calls": [body["call"]]})
            case "steps/begin":
                return self.store.begin(body)
            case "steps/forget":
                if not (response := self.store.forget(body))["replayed"]:
                    self.checkpoint = body.get("checkpoint")
                    self.answers = []
                    self._has_forgotten_steps = True
                return response
            case "steps/await":
                self._awaited = body
                self._awaited_epoch = body["epoch"]
                self._may_clean_up = "seen_number" in body
                self.status = "waiting"
                self.store.notes = body.get("notes", self.store.notes)
                if self.cancel_requested:
                    self.grant_last_attempt()
            case "suspend":
                validate_question(body)
                self.old_question = {"name": body.get("signal", "")} | {n: body[n] for n in _QUESTION_FIELDS if n in body}
                self.status = "input_required"
                self._may_clean_up |= self.store.first_entry_number > 0
            case _:
                raise NotFoundError(f"the in-memory task does not support the route {route!r}. Use LocalCluster for this test.")
        self.store.epoch += 1
        self.store.release_places()
        return {}

    def _from_client(self, route: str, body: Any, query: Mapping[str, Any]) -> dict[str, Any]:
        if route == "retry":
            return self._retry(body or {})
        if self.status in ENDED:
            raise ConflictError(
                f"the task is already {self.status}. Only an unfinished task can be answered, signalled or cancelled.",
                code="wrong_state",
                task_status=self.status,
            )
        if route == "input":
            self.answer(self._addressed_question(query, body), body)
        elif route.startswith("signals/"):
            self.store.send_signal(route.removeprefix("signals/"), body)
        elif route == "cancel":
            self._cancel(bool((body or {}).get("kill")))
        else:
            raise NotFoundError(f"the in-memory task does not support the route {route!r}. Use LocalCluster for this test.")
        return {}

    def _addressed_question(self, query: Mapping[str, Any], value: Any) -> dict[str, Any]:
        if self.old_question is not None:
            return self.old_question
        wanted = int(query["question"]) if "question" in query else self._last_shown
        found = next((question for question in self.open_questions if wanted in (None, question["id"])), None)
        if found is not None and "question" not in query and not found.get("prompt") and self.store.questions_asked:
            found = next((one for one in self.open_questions if one.get("prompt")), None)
        if found is None:
            raise ConflictError(
                "the task has no such open question. Read the task again to see its open questions.",
                code="wrong_state",
                task_status=self.status,
            )
        if "epoch" in query and self._shown.get(int(query["epoch"])) != found["id"]:
            raise StaleEpochError(
                "the task has moved on to a newer epoch, so its question may have changed. Read the question again before "
                "answering.",
                field="epoch",
            )
        is_named_by_epoch = "epoch" in query and self.status == "input_required"
        if "question" not in query and not is_named_by_epoch:
            if self.store.questions_asked > 1:
                raise question_id_needed(self.store.questions_asked)
            check_answer(found, value)
            self._last_shown = found["id"]
        return found

    def answer(self, question: Mapping[str, Any], value: Any) -> None:
        """Answers one of `open_questions`. Raises InvalidError if a yes-or-no question gets another answer."""
        check_answer(question, value)
        self._complete(question, value)

    def _complete(self, question: Mapping[str, Any], value: Any) -> None:
        if question is self.old_question:
            self.answers.append({"name": question["name"], "value": value})
            self.old_question = None
            self.status = "ready"
        else:
            self.store.answer(self._entry_of(question), value)

    def _entry_of(self, question: Mapping[str, Any]) -> EntryId:
        """Returns the entry of an open question."""
        return next(entry for entry, found in self.store.questions.items() if found["id"] == question["id"])

    def _cancel(self, kill: bool) -> None:
        if self._cancelled_at_number is None:
            self._cancelled_at_number = self.store.last_number
        self.cancel_requested = True
        if kill or not (self.status in ("running", "cancelling") or self._may_clean_up):
            self.status = "cancelled"
        elif self.status in ("running", "cancelling"):
            self.status = "cancelling"
        else:
            self.grant_last_attempt()

    def grant_last_attempt(self) -> None:
        """Cancels a task that no agent holds, giving it one last attempt to clean up. Later child results and answers are
        ignored.
        """
        self.status = "ready"
        self.cancel_requested = True
        self._is_last_attempt = True
        self._may_clean_up = False
        self._last_shown = None
        self.store.questions.clear()
        self.store.open_calls.clear()

    def _retry(self, body: Mapping[str, Any]) -> dict[str, Any]:
        rows = self.store.rows
        has_step = "from_step" in body
        may_have_tolerated = self.status == "completed" and not has_step
        tolerated = [entry for entry, row in rows.items() if may_have_tolerated and is_failed_child(row)]
        if self.status not in ENDED or (may_have_tolerated and not tolerated):
            raise ConflictError(
                f"the task is {self.status} and cannot be retried. Retry a failed task, or pass from_step for any finished task.",
                code="wrong_state",
                task_status=self.status,
            )
        if self.status == "cancelled" and not has_step:
            self._check_no_cleanup()
        starts = [numbered(rows, body["from_step"])] if has_step else tolerated
        if self._outdates_checkpoint(starts, "task_data" in body) and not self._has_forgotten_steps:
            self.checkpoint = None
            self.store.checkpoint_number = 0
            self.store.rewound_after = self.store.rewound_after and 0
        response = {}
        if has_step:
            response["kept"] = rewind(self.store, body["from_step"], self.status == "completed")
        elif tolerated:
            response["kept"] = rewind_to_calls(self.store, tolerated)
        if self._has_steps:
            reopen_for_retry(self.store)
        self.status = "ready"
        self.error = None
        self.cancel_requested = False
        self._cancelled_at_number = None
        self.old_question = None
        self._awaited = {}
        self._may_clean_up = False
        self.store.failures = 0
        self._is_last_attempt = False
        self._last_shown = None
        self.store.data_version += "task_data" in body and bool(self.store.rows)
        return response

    def _check_no_cleanup(self) -> None:
        if self._cancelled_at_number is None:
            return
        for row in self.store.rows.values():
            if row["number"] > self._cancelled_at_number and has_run_work(row):
                raise ConflictError(
                    f"the task cannot be resumed, because the step {row['name']!r} ran after its cancellation and may have "
                    "undone earlier ones. Pass from_step with the first step that was undone, or else with that step.",
                    code="wrong_state",
                )

    def _outdates_checkpoint(self, starts: list[EntryId], has_new_data: bool) -> bool:
        follows_step = any(self.store.checkpoint_number >= position(self.store.rows[entry]) for entry in starts)
        return self.checkpoint is not None and (follows_step or has_new_data)


def check_answer(question: Mapping[str, Any], value: Any) -> None:
    if question.get("schema") == YES_OR_NO and not isinstance(value, bool):
        raise not_yes_or_no(encode(value, "answer").decode())


def to_show(questions: list[dict[str, Any]]) -> dict[str, Any]:
    """Returns the oldest question for a person, or else the oldest wait for a signal."""
    return next((one for one in questions if one.get("prompt")), questions[0])
