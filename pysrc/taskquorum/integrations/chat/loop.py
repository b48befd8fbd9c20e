"""Runs a program's own loop around a wrapped client as a chat turn."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from taskquorum import Context
from taskquorum.agent.for_adapters import noted
from taskquorum.common.json_values import text_of
from taskquorum.integrations.agent_runs import stops_run
from taskquorum.integrations.chat import memory
from taskquorum.integrations.chat.draft import Draft, ToolCall, as_json
from taskquorum.integrations.chat.memory import Call, Format, NewPart
from taskquorum.integrations.chat.records import Json
from taskquorum.integrations.chat.turn import Respond, invalid_option
from taskquorum.integrations.models import endings
from taskquorum.integrations.models.speech import speaking

Reply = Callable[["Turn"], Awaitable[object]]


class ApiFormat(Format, Protocol):
    """The format of a provider's API."""

    response_field: str
    """A field that only this API's responses have."""

    def read(self, response: Json, draft: Draft) -> tuple[list[Any], list[ToolCall]]:
        """Adds a response to the reply. Returns its messages, and the calls that the program must run."""

    def of_results(self, calls: list[Call]) -> list[Any]: ...

    def stop_reason(self, response: Json) -> str | None: ...


class Turn:
    """The handle through which your loop writes a chat turn's reply (see docs/guides/model-calls.md).

    Attributes:
        messages: The history and the prompt in the API's format, without a system prompt. Responses and the results of calls
            are appended. Assign another list to trim or summarise it.
    """

    def __init__(self, ctx: Context, draft: Draft, form: ApiFormat, history: list[Any], prompt: list[Any]) -> None:
        self.messages: list[Any] = [*history, *prompt]
        self._ctx = ctx
        self._draft = draft
        self._form = form
        self._history = history
        self._calls: list[ToolCall] = []

    @property
    def calls(self) -> list[ToolCall]:
        """The latest response's calls that have no result yet. Each has an `id`, a `tool` and a dictionary as `input`."""
        return [call for call in self._calls if call.is_open]

    async def respond(self, request: Awaitable[Any]) -> bool:
        """Awaits the `create` of a durable async client, and shows the response. Returns whether the model needs another request.

        Pass `stream=True` to `create`, so that the page gets each token.
        """
        self._check_outside_steps()
        self._check_answered()
        if not inspect.iscoroutine(request):
            raise invalid_option("pass create(..., stream=True) of an async client to turn.respond, without awaiting it first.")
        self._draft.begin_request(functools.partial(self._new_part, list(self.messages)))
        with speaking(self._draft) as speech:
            received = await request
        if hasattr(received, "__aiter__"):
            async with received:
                async for _ in received:
                    pass
        if speech.response is None:
            raise invalid_option("turn.respond needs a durable client. Wrap yours with durable().")
        if self._form.response_field not in speech.response:
            raise invalid_option(f"turn.respond expects the API {self._form.name}. Check the client and the option api.")
        stop_reason = self._form.stop_reason(speech.response)
        abnormal_reason = endings.abnormal_reason([stop_reason])
        if endings.is_refusal(abnormal_reason):
            raise memory.RefusedError
        self._draft.begin_response()
        messages, calls = self._form.read(speech.response, self._draft)
        self.messages += messages
        self._calls = calls
        for call in calls:
            if abnormal_reason is not None:
                self.reject(call, f"The call has not run, because the response was cut off ({abnormal_reason}).")
            elif not isinstance(call.input, dict):
                self.reject(call, "The arguments are not a valid JSON object.")
        return bool(calls) or stop_reason == "pause_turn"

    async def approve(self, call: ToolCall) -> bool:
        """Asks a person whether the call may run. If not, the model is told so, and the call needs no other result."""
        self._check_open(call)
        is_approved = await self._draft.approve(call)
        self._append_results()
        return is_approved

    async def run(self, call: ToolCall, function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        """Runs the function as a step, and gives the model its result, which it also returns.

        If the function raises an error other than `TaskFailed`, the model gets its text, and None is returned.
        """
        self._check_open(call)
        name = _step_name(call)
        request = noted(call.input, arguments, keywords)
        try:
            async with self._draft.running(call):
                return await self._report(
                    call, self._ctx.step(name, function, *arguments, kwargs=keywords, key=call.id, match=request)
                )
        finally:
            self._append_results()

    async def _report(self, call: ToolCall, step: Awaitable[Any]) -> Any:
        try:
            output = await step
        except Exception as error:
            if stops_run(error):
                raise
            remark = (
                " Its action has happened, so do not repeat it." if self._draft.has_had_effect(call, _step_name(call)) else ""
            )
            self._draft.fail(call, f"The tool has failed: {text_of(error):.1000}{remark}")
            return None
        self._draft.complete(call, output, memory.text_of_output(as_json(output)))
        return output

    def reject(self, call: ToolCall, reason: str) -> None:
        """Tells the model why a call does not run, for example because there is no such tool."""
        self._check_open(call)
        self._draft.fail(call, reason)
        self._append_results()

    def _append_results(self) -> None:
        """Appends the results once all calls have one, so that their order does not depend on their timing."""
        if self._calls and not self.calls:
            self.messages += self._form.of_results([Call(call.id, call.tool, call.input, call.result) for call in self._calls])
            self._calls = []

    def _check_outside_steps(self) -> None:
        if self._ctx.step_position is not None:
            raise invalid_option("a turn's methods cannot be called inside a step or a tool, because a replay would skip them.")

    def _check_open(self, call: ToolCall) -> None:
        self._check_outside_steps()
        if call.state != "requested":
            raise invalid_option(f"the call of {call.tool} is already {call.state}. Give each call one result.")

    def _check_answered(self) -> None:
        if self.calls:
            raise invalid_option(f"the call of {self.calls[0].tool} has no result. Pass it to turn.run or turn.reject.")

    def _new_part(self, messages: list[Any]) -> NewPart:
        return memory.new_part_of_same(self._history, messages)


def _step_name(call: ToolCall) -> str:
    return f"tool.{call.tool}"


def responder(ctx: Context, form: ApiFormat, reply: Reply) -> Respond:
    async def respond(draft: Draft, history: list[Any], prompt: list[Any]) -> NewPart:
        turn = Turn(ctx, draft, form, history, prompt)
        await reply(turn)
        turn._check_answered()
        return turn._new_part(turn.messages)

    return respond
