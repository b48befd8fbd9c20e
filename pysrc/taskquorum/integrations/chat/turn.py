"""Runs one chat turn: it loads the history, calls the adapter, and appends the turn's record however the reply ends."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from taskquorum import Context, LeaseLost, TaskFailed
from taskquorum.agent.exceptions import is_budget_exhausted
from taskquorum.agent.runtime.tracebacks import traceback_of
from taskquorum.agent.step_errors import provider_errors
from taskquorum.agent.step_errors.error_keys import masked_text
from taskquorum.agent.step_inputs.request_digests import bookkeeping, noted
from taskquorum.agent.steps import replies
from taskquorum.agent.steps.model_costs import warn
from taskquorum.common.json_values import text_of
from taskquorum.common.session_items import item_count
from taskquorum.integrations.chat import memory, records
from taskquorum.integrations.chat.draft import Draft, current_draft
from taskquorum.integrations.chat.earlier import Earlier, read_earlier
from taskquorum.integrations.chat.files import Files
from taskquorum.integrations.chat.memory import Format, NewPart, Remembered
from taskquorum.integrations.chat.records import Ended, Json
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
    outputs: Collection[str],
    asks_page: Collection[str],
    stop_charges_estimate: bool,
) -> Json:
    """Returns the reply. The keyword arguments are those of `chat_turn`."""
    _check(ctx, data)
    draft = Draft(ctx, tool_names(outputs, "outputs"), tool_names(asks_page, "asks_page"), stop_charges_estimate)
    earlier = await _read_despite_stop(ctx, form, item_count(turns, "turns"), data.get("replaces") or None)
    turn = _Turn(ctx, draft, form, memory.remembered_of(earlier.window, form), data["message"])

    def store(ended: Ended | None, remembered: Json | None) -> Json:
        reply = records.new_reply(ctx.task_id, draft.shown_parts(), ended)
        has_no_reply = ended is not None and not reply["parts"]
        place = earlier.place
        own = [records.new_record(ctx.task_id, [data["message"], reply], remembered)]
        if has_no_reply and earlier.unedited is not None:
            place = earlier.unedited
            own = []
        ctx.session.drop_last(place.dropped_count)
        ctx.session.append(*place.items, *own, *earlier.later)
        return reply

    try:
        return store(*await turn.run(respond))
    except asyncio.CancelledError:
        # The task function may catch its own timeout and complete the turn.
        if not replies.is_attempt_ending(ctx):
            store("failed", turn.partial_memory("failed"))
        raise


def invalid_option(problem: str) -> TaskFailed:
    return TaskFailed("invalid_option", problem, retryable=False)


def _check(ctx: Context, data: Any) -> None:
    advice = "Submit the task with submit_chat, and pass its data to chat_turn."
    if not ctx.session:
        raise TaskFailed("no_session", f"the task is not a turn of a session. {advice}", retryable=False)
    if not records.is_chat_data(data):
        raise TaskFailed("invalid_data", f"chat_turn needs a user's message, got {data!r:.100}. {advice}", retryable=False)
    if replies.has_changed_items(ctx):
        reason = "the task has changed the session's items before chat_turn"
        raise invalid_option(f"{reason}. Call chat_turn once, and make other changes after it.")


async def _read_despite_stop(ctx: Context, form: Format, turns: int, replaces: str | None) -> Earlier:
    """Reads the earlier turns. A stopped turn needs them too, to store its record in the right place."""
    try:
        return await read_earlier(ctx, form, turns, replaces)
    except asyncio.CancelledError as error:
        if not _ends_reply(ctx, error):
            raise
    return await read_earlier(ctx, form, turns, replaces)


def _ends_reply(ctx: Context, error: BaseException) -> bool:
    """Returns False for a wait, a timeout, a shutdown or a diverged replay, after which another attempt continues the turn."""
    if replies.is_attempt_ending(ctx) or isinstance(error, LeaseLost):
        return False
    return isinstance(error, Exception) or replies.is_stopped(ctx)


class _Turn:
    def __init__(self, ctx: Context, draft: Draft, form: Format, history: list[Remembered], prompt: Json) -> None:
        self._ctx = ctx
        self._draft = draft
        self._form = form
        self._history = history
        self._prompt = prompt
        self._files = Files(ctx)

    async def run(self, respond: Respond) -> tuple[Ended | None, Json | None]:
        """Returns why the reply has ended early, and the record's memory."""
        if replies.is_stopped(self._ctx):
            return await self._end_early(asyncio.CancelledError()), None
        current_draft.set(self._draft)
        try:
            with replies.keeping_partial_work(self._ctx):
                return None, await self._respond(respond)
        except (Exception, asyncio.CancelledError) as error:
            if not _ends_reply(self._ctx, error):
                raise
            ended = await self._end_early(error)
        finally:
            current_draft.set(None)
        if ended == "stopped" and self._draft.sent is not None:
            items, is_summary = self._draft.sent()
            if is_summary:
                rest = records.new_reply(self._ctx.task_id, self._draft.remembered_parts(self._remark(), only_unsent=True), ended)
                return ended, await self._memory_of(items + memory.converted(rest, self._form), restarts=True)
        return ended, self.partial_memory(ended)

    async def _respond(self, respond: Respond) -> Json:
        history: list[Any] = []
        for entry in self._history:
            value = await self._files.load(entry.value)
            history += memory.converted(value, self._form) if entry.is_message else [value]
        self._draft.reserve_ids(history)
        prompt = memory.converted(await self._files.load(self._prompt), self._form)
        return await self._memory_of(*await respond(self._draft, history, prompt))

    async def _memory_of(self, items: list[Any], restarts: bool) -> Json:
        remembered = {"format": self._form.name, "items": await self._files.store_memory(items)}
        if restarts:
            remembered["restarts"] = True
        return remembered

    async def _end_early(self, error: BaseException) -> Ended:
        """Records the reason and the unfinished text, so that a replay gives the same reply."""
        ending: Json = {"ended": self._reason(error), "streamed": self._draft.streamed()}

        @bookkeeping
        async def describe() -> Json:
            return ending

        if ending["ended"] != "stopped":
            self._ctx.log(masked_text(traceback_of(error), error), "error")
            message = masked_text(text_of(error), error)
            warn(self._ctx, "reply_failed", f"the reply has ended early: {type(error).__name__}: {message:.500}")
        # A full journal or a stop at this moment must not cost the turn its record.
        try:
            with contextlib.suppress(TaskFailed):
                ending = await self._ctx.step("chat.end", describe, match=noted(ending["ended"]))
        except asyncio.CancelledError as interruption:
            if not _ends_reply(self._ctx, interruption):
                raise
        for kind, text in ending["streamed"]:
            self._draft.add_text(kind, text)
        ended: Ended = ending["ended"]
        return ended

    def _reason(self, error: BaseException) -> Ended:
        if replies.is_stopped(self._ctx):
            return "stopped"
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[-1]
        if is_budget_exhausted(error):
            return "budget_exhausted"
        if self._draft.shown_parts() or self._draft.streamed():
            return "failed"
        if isinstance(error, memory.RefusedError) or provider_errors.is_final(error) or self._form.is_refusal(error):
            return "refused"
        # A guardrail or an unsupported file fails the turn without a request. Remembering that prompt would fail later turns too.
        prompts = [self._prompt, *(entry.value for entry in self._history if entry.is_message)]
        has_files = any(part["type"] == "file" for prompt in prompts for part in prompt["parts"])
        may_be_rejected = has_files or self._draft.sent is None
        return "refused" if may_be_rejected and not provider_errors.is_transient(error) else "failed"

    def _remark(self) -> str:
        effects = dict.fromkeys(replies.unreported_effects(self._ctx))
        return "".join(f" The action {name} has happened." for name in effects)

    def partial_memory(self, ended: Ended) -> Json | None:
        """Returns None if the model remembers exactly what the page shows."""
        parts = self._draft.remembered_parts(self._remark())
        if not parts and ended in ("refused", "budget_exhausted"):
            return memory.FORGOTTEN
        if parts == self._draft.shown_parts():
            return None
        return memory.as_messages([self._prompt, records.new_reply(self._ctx.task_id, parts, ended)])
