"""Runs one chat turn: it loads the history, calls the adapter, and appends the turn's record however the reply ends."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from taskquorum import Context, LeaseLost, TaskFailed
from taskquorum.agent.for_adapters import (
    bookkeeping,
    has_acted_outside,
    has_changed_items,
    is_attempt_ending,
    is_budget_exhausted,
    is_stopped,
    keeping_partial_work,
    masked_text,
    noted,
    outcome_count,
    provider_errors,
    traceback_of,
    unreported_effects,
    warn,
    watching_ui,
)
from taskquorum.common.json_values import text_of
from taskquorum.common.protocol import TURN_ITEMS_MAX
from taskquorum.common.session_items import item_count
from taskquorum.integrations.chat import memory, records, reductions, refusals
from taskquorum.integrations.chat.draft import Draft
from taskquorum.integrations.chat.earlier import Earlier, read_earlier
from taskquorum.integrations.chat.files import Files
from taskquorum.integrations.chat.history import History
from taskquorum.integrations.chat.memory import Format, NewPart, Reduction
from taskquorum.integrations.chat.records import Ended, Json
from taskquorum.integrations.models.speech import current_draft
from taskquorum.integrations.tool_steps import tool_names

Respond = Callable[[Draft, list[Any], list[Any]], Awaitable[NewPart]]
"""Runs the framework with the history's items and the prompt's items. It returns the result of `memory.new_part`, as items."""


async def run_turn(
    ctx: Context,
    data: Mapping[str, Any],
    form: Format,
    respond: Respond,
    *,
    turns: int,
    window_step: int,
    outputs: Collection[str],
    asks_page: Collection[str],
    stop_charges_estimate: bool,
) -> Json:
    """Returns the reply. The keyword arguments are those of `chat_turn`."""
    _check(ctx, data)
    draft = Draft(ctx, tool_names(outputs, "outputs"), tool_names(asks_page, "asks_page"), stop_charges_estimate)
    turns = item_count(turns, "turns")
    _check_step(window_step, turns)
    earlier = await _read_despite_stop(ctx, form, turns, window_step, data.get("replaces") or None)
    _check_room(earlier)
    turn = _Turn(ctx, draft, form, earlier, data["message"])

    def store(ended: Ended | None, remembered: Json | None) -> Json:
        reply = records.new_reply(ctx.task_id, draft.final_parts(), ended)
        has_no_reply = ended is not None and not draft.shown_parts()
        place = earlier.place
        own = [
            records.new_record(ctx.task_id, [data["message"], reply], remembered, turn.accepted_reduction(ended)),
            *earlier.kept,
        ]
        if has_no_reply and earlier.unedited is not None:
            place = earlier.unedited
            own = []
        ctx.session.drop_last(place.dropped_count)
        ctx.session.append(*place.items, *own, *earlier.later)
        return reply

    try:
        ended, remembered = await turn.run(respond)
    except asyncio.CancelledError:
        # The task function may catch its own timeout and complete the turn.
        if not is_attempt_ending(ctx):
            store("failed", turn.partial_memory("failed"))
        raise
    # The stop has been handled. Pydantic AI would otherwise take it for a cancellation of a later run, such as for a title.
    if ended == "stopped" and (task := asyncio.current_task()) is not None:
        task.uncancel()
    return store(ended, remembered)


def invalid_option(problem: str) -> TaskFailed:
    return TaskFailed("invalid_option", problem, retryable=False)


def _check(ctx: Context, data: Any) -> None:
    advice = "Submit the task with submit_chat, and pass its data to chat_turn."
    if not ctx.session:
        raise TaskFailed("no_session", f"the task is not a turn of a session. {advice}", retryable=False)
    if not records.is_chat_data(data):
        raise TaskFailed("invalid_data", f"chat_turn needs a user's message, got {data!r:.100}. {advice}", retryable=False)
    if has_changed_items(ctx):
        reason = "the task has changed the session's items before chat_turn"
        raise invalid_option(f"{reason}. Call chat_turn once, and make other changes after it.")


def _check_step(step: int, turns: int) -> None:
    if type(step) is not int or not 1 <= step <= max(turns, 1):
        raise invalid_option(f"window_step must be a whole number from 1 to turns, which is {turns}, got {step!r}.")


def _check_room(earlier: Earlier) -> None:
    """Refuses an edit before its first request if the turn could not append all the items that must stay."""
    moved_count = len(earlier.place.items) + len(earlier.kept) + len(earlier.later)
    if moved_count >= TURN_ITEMS_MAX:
        reason = f"the edit must move {moved_count} items that are not turns, but the limit is {TURN_ITEMS_MAX - 1}"
        raise TaskFailed("session_too_large", f"{reason}. Send a new message instead.", retryable=False)


async def _read_despite_stop(ctx: Context, form: Format, turns: int, step: int, replaces: str | None) -> Earlier:
    """Reads the earlier turns. A stopped turn needs them too, to store its record in the right place."""
    try:
        return await read_earlier(ctx, form, turns, step, replaces)
    except asyncio.CancelledError as error:
        if not _ends_reply(ctx, error):
            raise
    return await read_earlier(ctx, form, turns, step, replaces)


def _ends_reply(ctx: Context, error: BaseException) -> bool:
    """Returns False for a wait, a timeout, a shutdown or a diverged replay, after which another attempt continues the turn."""
    if is_attempt_ending(ctx) or isinstance(error, LeaseLost):
        return False
    return isinstance(error, Exception) or is_stopped(ctx)


class _Turn:
    def __init__(self, ctx: Context, draft: Draft, form: Format, earlier: Earlier, prompt: Json) -> None:
        self._ctx = ctx
        self._draft = draft
        self._form = form
        self._prompt = prompt
        self._files = Files(ctx)
        self._history = History(earlier, prompt, form, self._files)
        self._start = outcome_count(ctx)
        self._shown_count = 0
        """The number of parts that the reply had when the framework was last started."""

    async def run(self, respond: Respond) -> tuple[Ended | None, Json | None]:
        """Returns why the reply has ended early, and the record's memory."""
        while True:
            try:
                return None, await self._respond(respond)
            except (Exception, asyncio.CancelledError) as error:
                if not _ends_reply(self._ctx, error):
                    raise
                ending = await self._record_ending(error)
                if "reduction" not in ending:
                    ended = self._end_early(ending, error)
                    break
                self._reduce(ending["reduction"], error)
        if ended == "stopped" and self._draft.sent is not None:
            items, is_summary = self._history.with_own_work(self._progress())
            if is_summary:
                return ended, await self._memory_of(items, restarts=True)
        return ended, self.partial_memory(ended)

    def accepted_reduction(self, ended: Ended | None) -> Reduction | None:
        return self._history.reduction if ended is None or self._has_progressed() else None

    async def _respond(self, respond: Respond) -> Json:
        if is_stopped(self._ctx):
            raise asyncio.CancelledError
        current_draft.set(self._draft)
        try:
            with keeping_partial_work(self._ctx), watching_ui(self._ctx, self._draft.sources.take):
                if not self._history.reduction:
                    await self._history.load()
                items = self._history.items()
                self._draft.reserve_ids(items)
                new = await respond(self._draft, items, await self._history.prompt())
                await self._draft.sources.save("end")
                return await self._memory_of(*self._history.with_own_work(new))
        finally:
            current_draft.set(None)

    async def _memory_of(self, items: list[Any], restarts: bool) -> Json:
        remembered = {"format": self._form.name, "items": await self._files.store_memory(items)}
        if restarts:
            remembered["restarts"] = True
        return remembered

    def _has_progressed(self) -> bool:
        return len(self._draft.shown_parts()) > self._shown_count

    def _progress(self) -> NewPart:
        """Returns what the framework's latest run has added to the history. That run must have made a request."""
        assert self._draft.sent is not None
        items, is_summary = self._draft.sent()
        unsent = memory.closed(self._draft.remembered_parts(self._remark(), only_unsent=True))
        return items + memory.converted(records.new_reply(self._ctx.task_id, unsent, None), self._form), is_summary

    async def _record_ending(self, error: BaseException) -> Json:
        """Records the reason and the unfinished text, or the reduction to try next, so that a replay gives the same reply."""
        ending: Json = {"ended": self._reason(error), "streamed": self._draft.streamed()}
        reduction = None if ending["ended"] == "stopped" else self._reduction_after(error)

        @bookkeeping
        async def describe() -> Json:
            return ending if reduction is None else ending | {"reduction": reduction}

        # A full journal or a stop at this moment must not cost the turn its record.
        try:
            with contextlib.suppress(TaskFailed):
                recorded: Json = await self._ctx.step("chat.end", describe, match=noted(ending["ended"]))
                return recorded
        except asyncio.CancelledError as interruption:
            if not _ends_reply(self._ctx, interruption):
                raise
        return ending

    def _reduction_after(self, error: BaseException) -> Reduction | None:
        cause = refusals.cause_of(error)
        if cause is None or not self._draft.awaits_response or self._draft.streamed():
            return None
        # The program's own code runs again with the reduced history, so it must not have done anything that cannot be repeated.
        if has_acted_outside(self._ctx, self._start, self._draft.calls) or has_changed_items(self._ctx):
            return None
        return self._history.next_reduction(cause, has_progressed=self._has_progressed())

    def _reduce(self, reduction: Reduction, error: BaseException) -> None:
        self._history.reduce(reduction, self._progress() if self._has_progressed() else None)
        self._shown_count = len(self._draft.shown_parts())
        self._draft.sent = None
        change = reductions.described(reduction, self._history.turn_count)
        message = masked_text(text_of(error), error)
        warn(self._ctx, "history_reduced", f"the provider has refused the history, so it is sent again {change}: {message:.500}")

    def _end_early(self, ending: Json, error: BaseException) -> Ended:
        ended: Ended = ending["ended"]
        if ended != "stopped":
            self._ctx.log(masked_text(traceback_of(error), error), "error")
            message = masked_text(text_of(error), error)
            if ended == "budget_exhausted":  # The error's own advice is a retry, which a completed turn does not allow.
                message = f"{message.partition('. ')[0]}. Raise the limit, and send the message again."
            warn(self._ctx, "reply_failed", f"the reply has ended early: {type(error).__name__}: {message:.500}")
        for kind, text in ending["streamed"]:
            self._draft.add_text(kind, text)
        return ended

    def _reason(self, error: BaseException) -> Ended:
        if is_stopped(self._ctx):
            return "stopped"
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[-1]
        if is_budget_exhausted(error):
            return "budget_exhausted"
        if isinstance(error, memory.RefusedError):
            return "refused"
        if self._draft.shown_parts() or self._draft.streamed():
            return "failed"
        if provider_errors.is_final(error) or self._form.is_refusal(error):
            return "refused"
        # A guardrail or an unsupported file fails the turn without a request. Remembering that prompt would fail later turns too.
        may_be_rejected = self._history.has_unchecked_files or self._draft.sent is None
        return "refused" if may_be_rejected and not provider_errors.is_transient(error) else "failed"

    def _remark(self) -> str:
        effects = dict.fromkeys(unreported_effects(self._ctx))
        return "".join(f" The action {name} has happened." for name in effects)

    def partial_memory(self, ended: Ended) -> Json | None:
        """Returns None if the model remembers exactly what the page shows."""
        remembered = self._draft.remembered_parts(self._remark())
        parts = memory.closed(memory.up_to_last_call(remembered) if ended == "refused" else remembered)
        if not parts and ended in ("refused", "budget_exhausted"):
            return memory.FORGOTTEN
        if parts == self._draft.shown_parts():
            return None
        return memory.as_messages([self._prompt, records.new_reply(self._ctx.task_id, parts, ended)])
