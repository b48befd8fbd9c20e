"""Builds a turn's reply from an adapter's reports, and shows it to the page as it grows. A replay builds it again."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import dataclass
from typing import Any, Final, Literal

from taskquorum import Context
from taskquorum.agent.for_adapters import has_completed_effect
from taskquorum.common.surrogates import well_formed, whole_characters
from taskquorum.integrations.chat.memory import DECLINED, MAY_HAVE_HAPPENED, REASONING, NewPart
from taskquorum.integrations.chat.records import FOR_PAGE, Json
from taskquorum.integrations.chat.sources import Sources
from taskquorum.integrations.models.speech import TextKind

LIVE_CHARACTERS_MAX: Final = 7_000
"""A longer input or output is cut until the reply has ended, because an event is limited to 64 KiB."""
LATE_START_S: Final = 1.0
PROMPT_CHARACTERS_MAX: Final = 900
RESULT_CHARACTERS_MAX: Final = 7_000
"""After an early end, a longer result is cut in the model's memory. The provider might otherwise refuse every later turn."""


@dataclass(eq=False)
class ToolCall:
    """A call that the model has requested."""

    id: str
    """The call's id on the page. Unlike the provider's id, it is unique within the reply."""
    tool: str
    input: Any
    state: Literal["requested", "asking", "running", "completed", "failed", "denied"] = "requested"
    output: Any = None
    result: str = ""
    """The outcome as the model gets it."""
    tries: int = 0

    @property
    def is_open(self) -> bool:
        return self.state in ("requested", "asking", "running")


class Draft:
    """The reply so far. The arguments are those of `chat_turn`."""

    def __init__(self, ctx: Context, outputs: Collection[str], asks_page: Collection[str], stop_charges_estimate: bool) -> None:
        self.stop_charges_estimate = stop_charges_estimate
        self.sent: Callable[[], NewPart] | None = None
        """Returns what the turn would remember of its latest request. It is None before the first."""
        self._sent_count = 0
        self.awaits_response = True
        """False from a response until the next request. An error in that time is a tool's, and not the model's."""
        self.sources = Sources(ctx)
        self._ctx = ctx
        self._outputs = outputs
        self._asks_page = asks_page
        self._entries: list[Json | ToolCall] = []
        self._response_start = 0
        self._streamed: list[tuple[TextKind, list[str]]] = []
        self._half_character = ""
        self.calls: dict[str, ToolCall] = {}
        self._ids: set[str] = set()
        self._running_count = 0
        self._tools_ended = asyncio.Event()
        self._tool_started = asyncio.Event()

    # ---- a response that is not recorded yet -------------------------------------------------------

    def begin_request(self, sent: Callable[[], NewPart]) -> None:
        """Notes a request that has passed the program's processors."""
        self.sent = sent
        self._sent_count = len(self._entries)
        self.awaits_response = True

    def begin_stream(self) -> None:
        """Drops the streamed text, because another try or the finished response replaces it."""
        self._streamed.clear()
        self._half_character = ""

    def stream(self, kind: TextKind, delta: str) -> None:
        """Shows a piece of text or reasoning. Call it inside the model call's step."""
        delta, self._half_character = whole_characters(self._half_character + delta)
        if not delta:
            return
        if not self._streamed or self._streamed[-1][0] != kind:
            self._streamed.append((kind, []))
        self._streamed[-1][1].append(delta)
        if kind == "text":
            self._ctx.emit(delta)
        else:
            self._ctx.emit({"type": "reasoning-delta", "text": delta}, kind="ui")

    def streamed(self) -> list[tuple[TextKind, str]]:
        return [(kind, "".join(pieces)) for kind, pieces in self._streamed]

    # ---- recorded responses and results ------------------------------------------------------------

    def begin_response(self) -> None:
        self.begin_stream()
        self._response_start = len(self._entries)
        self.awaits_response = False

    def keep_reasoning(self, format_name: str, reasoning: Any) -> None:
        """Keeps what a provider needs back with the response's calls, in case the reply ends early. Call it before `add_call`."""
        self._entries.append({"type": REASONING, "id": format_name, "data": reasoning})

    def add_text(self, kind: TextKind, text: str) -> None:
        if text:
            self._entries.append({"type": kind, "text": well_formed(text), "state": "done"})

    def withdraw_text(self) -> None:
        """Removes the text of the latest response, because the program has rejected or replaced it."""
        latest = self._entries[self._response_start :]
        self._entries[self._response_start :] = [
            entry for entry in latest if isinstance(entry, ToolCall) or entry["type"] != "text"
        ]

    def add_output(self, value: Any) -> None:
        """Adds the run's structured output."""
        self._entries.append({"type": "data-output", "data": as_json(value)})

    def reserve_ids(self, history: Any) -> None:
        """Keeps new calls from getting the id of an earlier one. Some frameworks would mix up their results."""
        if isinstance(history, list):
            for item in history:
                self.reserve_ids(item)
        elif isinstance(history, dict):
            self._ids.update(history[name] for name in ("id", "call_id") if isinstance(history.get(name), str))
            self.reserve_ids(list(history.values()))

    def unique_id(self, call_id: str) -> str:
        """Returns the id for `add_call`. Some providers repeat their ids, or send none."""
        while not call_id or call_id in self._ids:
            call_id = f"{call_id}-{len(self._ids) + 1}"
        self._ids.add(call_id)
        return call_id

    def add_call(self, call_id: str, tool: str, arguments: Any) -> ToolCall:
        call = ToolCall(call_id, tool, as_json(arguments))
        self.calls[call_id] = call
        self._entries.append(call)
        self._show(call)
        return call

    async def approve(self, call: ToolCall) -> bool:
        """Asks a person whether the call may run."""
        prompt = f"Call {call.tool} with {_cut(json.dumps(call.input, ensure_ascii=False), PROMPT_CHARACTERS_MAX)}?"
        name = f"approve {call.tool}"
        schema: Json = {"type": "boolean"}
        if call.tool in self._asks_page:
            name = FOR_PAGE + call.id
            # Streamed output is lost with the leader. The question is durable, so it carries the call for the page.
            schema["examples"] = [self._live_part(call)]
        await self.sources.save(f"before {call.id}")
        call.state = "asking"
        is_approved = await self._ctx.ask(prompt, name=name, schema=schema, key=call.id) is True
        call.state = "requested"
        if not is_approved:
            self.deny(call)
        return is_approved

    def has_had_effect(self, call: ToolCall, step_name: str) -> bool:
        """Returns whether an earlier try of a call has completed an effect. The key of its steps must be the call's id."""
        return call.tries > 0 and has_completed_effect(self._ctx, step_name, call.id, call.tries)

    @contextlib.asynccontextmanager
    async def running(
        self, call: ToolCall, deferrals: tuple[type[Exception], ...] = (), *, may_start_late: bool = False
    ) -> AsyncIterator[None]:
        """Surrounds a tool's work. With one of the `deferrals`, a framework postpones the call.

        `may_start_late` means that the framework starts a response's tools in parallel, but each at a moment of its own.
        """
        call.state = "running"
        call.tries += 1
        self._running_count += 1
        self._tools_ended.clear()
        self._tool_started.set()
        try:
            try:
                yield
                await self.sources.save(f"{call.id} {call.tries}")
            finally:
                self._running_count -= 1
                if self._running_count == 0:
                    self._tools_ended.set()
        except deferrals:
            call.state = "requested"
            raise
        except Exception:
            self.fail(call)
            # A framework cancels the other tools when it gets the error, which would interrupt their effects.
            if self._ctx.step_position is None:
                if may_start_late:
                    await self._wait_for_starts()
                await self._tools_ended.wait()
            raise

    async def _wait_for_starts(self) -> None:
        """The wait is limited, because middleware may answer a call without starting its tool."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LATE_START_S):
                while any(call.state == "requested" for call in self.calls.values()):
                    self._tool_started.clear()
                    await self._tool_started.wait()

    def complete(self, call: ToolCall, output: Any, result: str) -> None:
        call.state = "completed"
        call.output = as_json(output) if call.tool in self._outputs else None
        call.result = result
        self._show(call)

    def fail(self, call: ToolCall, result: str = MAY_HAVE_HAPPENED) -> None:
        call.state = "failed"
        call.result = result
        self._show(call)

    def deny(self, call: ToolCall) -> None:
        call.state = "denied"
        call.result = DECLINED
        self._show(call)

    def _show(self, call: ToolCall) -> None:
        self._ctx.emit(self._live_part(call), kind="ui")

    def _live_part(self, call: ToolCall) -> Json:
        part = _part(call, "input-available") if call.is_open else _final_part(call)
        return part | {name: _shortened(part[name]) for name in ("input", "output") if name in part}

    # ---- the finished reply ------------------------------------------------------------------------

    def shown_parts(self) -> list[Json]:
        return _parts_of(self._shown_entries(), _final_part)

    def final_parts(self) -> list[Json]:
        """Returns `shown_parts` with the sources. They precede the last part, where programs look for the reply's text."""
        shown = self._shown_entries()
        return _parts_of([*shown[:-1], *self.sources.parts(), *shown[-1:]], _final_part)

    def _shown_entries(self) -> list[Json | ToolCall]:
        return [entry for entry in self._entries if isinstance(entry, ToolCall) or entry["type"] != REASONING]

    def remembered_parts(self, remark: str, *, only_unsent: bool = False) -> list[Json]:
        """Returns the parts with the results that the model gets. `remark` follows the error of each unfinished call."""
        entries = self._entries[self._sent_count :] if only_unsent else self._entries
        return _parts_of(entries, lambda call: _remembered_part(call, remark))


def _parts_of(entries: list[Json | ToolCall], part_of: Callable[[ToolCall], Json]) -> list[Json]:
    parts: list[Json] = []
    for entry in entries:
        if isinstance(entry, ToolCall):
            parts.append(part_of(entry))
            continue
        if parts and "toolCallId" in parts[-1]:
            parts.append({"type": "step-start"})
        parts.append(entry)
    return parts


def as_json(value: Any) -> Any:
    # Every framework installs Pydantic, but this module is also imported without one.
    from pydantic_core import to_jsonable_python

    return to_jsonable_python(value, fallback=str, bytes_mode="base64", inf_nan_mode="null")


def _part(call: ToolCall, state: str, **fields: Any) -> Json:
    return {"type": f"tool-{call.tool}", "toolCallId": call.id, "state": state, "input": call.input, **fields}


def _final_part(call: ToolCall) -> Json:
    match call.state:
        case "completed":
            return _part(call, "output-available", output=call.output)
        case "denied" | "asking":
            return _part(call, "output-denied", approval={"id": call.id, "approved": False})
        case "failed":
            return _part(call, "output-error", errorText="The tool has failed.")
        case "running":
            return _part(call, "output-error", errorText="The call was interrupted, but it may have happened.")
        case "requested":
            return _part(call, "output-error", errorText="The call was interrupted before it started.")


def _remembered_part(call: ToolCall, remark: str) -> Json:
    if call.state == "completed":
        return _part(call, "output-available", output=_cut(call.result, RESULT_CHARACTERS_MAX))
    if call.state in ("failed", "running"):
        return _part(call, "output-error", errorText=(call.result or MAY_HAVE_HAPPENED) + remark)
    return _final_part(call)


def _shortened(value: Any) -> Any:
    text = json.dumps(value, ensure_ascii=False)
    return value if len(text) <= LIVE_CHARACTERS_MAX else _cut(text, LIVE_CHARACTERS_MAX)


def _cut(text: str, characters_max: int) -> str:
    return text if len(text) <= characters_max else f"{text[:characters_max]}… (cut)"
