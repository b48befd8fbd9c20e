"""Holds the history that a turn gives its framework, and reduces it each time that the provider refuses it."""

from __future__ import annotations

import itertools
from typing import Any, Final

from taskquorum.integrations.chat import memory, records, reductions
from taskquorum.integrations.chat.earlier import Earlier
from taskquorum.integrations.chat.files import Files
from taskquorum.integrations.chat.memory import Format, NewPart, Reduction
from taskquorum.integrations.chat.records import Json
from taskquorum.integrations.chat.reductions import PastTurn
from taskquorum.integrations.chat.refusals import Cause

_CONTINUE: Final = "(A technical problem has interrupted your reply. Continue it, and do not repeat the calls that have results.)"


class History:
    def __init__(self, earlier: Earlier, prompt: Json, form: Format, files: Files) -> None:
        self.reduction: Reduction = {}
        self._form = form
        self._files = files
        self._prompt = prompt
        self._remembered = memory.remembered_of(earlier.window, form)
        earlier_records = list(filter(records.is_record, earlier.window))
        self._has_lost_turns = earlier.has_moved or any("turns" in record.get("reduced", ()) for record in earlier_records)
        self._follows_refusal = bool(earlier_records) and records.was_refused(earlier_records[-1])
        self._turns: list[PastTurn] = []
        self._own: list[Any] = []
        """The turn's prompt and its finished work, if a request was refused in mid-reply."""
        self._restarts = False

    @property
    def turn_count(self) -> int:
        return len(self._turns)

    @property
    def has_unchecked_files(self) -> bool:
        """Whether a message that this framework has never sent has a file."""
        messages = [self._prompt, *(entry.value for entry in self._remembered if entry.is_message)]
        return any(part["type"] == "file" for message in messages for part in message["parts"])

    async def load(self) -> None:
        for _, group in itertools.groupby(self._remembered, lambda entry: entry.turn):
            entries = list(group)
            items: list[Any] = []
            for entry in entries:
                value = await self._files.load(entry.value)
                items += memory.converted(value, self._form) if entry.is_message else [value]
            items = reductions.restyled(items, entries[0].style, self._form)
            if self._has_lost_turns:
                items = reductions.without_signed_thinking(items, self._form)
            self._turns.append(PastTurn(items, entries[0].is_summary))

    def items(self) -> list[Any]:
        return self._items_with(self.reduction) + self._own

    async def prompt(self) -> list[Any]:
        if self._own:
            return self._form.of_prompt([_CONTINUE])
        return memory.converted(await self._files.load(self._prompt), self._form)

    def with_own_work(self, new: NewPart) -> NewPart:
        """Returns what the turn remembers, given the part that the framework's latest run has added."""
        items, restarts = new
        return new if restarts else (self._own + items, self._restarts)

    def next_reduction(self, cause: Cause, *, has_progressed: bool) -> Reduction | None:
        """Returns the mildest reduction that changes the refused request, or None if there is none."""
        # A refusal that names no cause is blamed on the prompt, unless a different prompt was refused just before.
        if cause == "unknown" and not self._follows_refusal:
            return None
        refused = self._items_with(self.reduction)
        for reduction in reductions.further_reductions(self.reduction, self.turn_count, is_too_long=cause == "too_long"):
            restyles_own_work = has_progressed and reduction.get("style") != self.reduction.get("style")
            if restyles_own_work or self._items_with(reduction) != refused:
                return reduction
        return None

    def reduce(self, reduction: Reduction, progress: NewPart | None) -> None:
        """`progress` is what the refused run had added, if it got beyond its first request."""
        if progress is not None:
            self._own, self._restarts = self.with_own_work(progress)
        # The turn's own calls always keep their results, or the model would repeat them.
        if reduction.get("style") != self.reduction.get("style"):
            self._own = reductions.restyled(self._own, "plain", self._form)
        self._own = reductions.ended_with_text(reductions.without_signed_thinking(self._own, self._form), self._form)
        self.reduction = reduction

    def _items_with(self, reduction: Reduction) -> list[Any]:
        return [] if self._restarts else reductions.reduced(self._turns, reduction, self._form)
