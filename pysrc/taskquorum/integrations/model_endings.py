"""Keeps a framework from using a response that has not ended normally."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from taskquorum.integrations.chat.memory import RefusedError
from taskquorum.integrations.models import endings
from taskquorum.integrations.models.requests import current_meter


def check_ending(
    stop_reasons: Iterable[object], *, has_calls: bool, is_reply: bool, error_class: Callable[[str], Exception]
) -> None:
    """Makes the current model call fail, once it has been charged, if its tool calls may be cut off or a chat's reply is refused.

    The call's step fails, so that another attempt of the task asks the model again.

    Args:
        stop_reasons: The reasons that the framework reports. They count only if the response has not passed through httpx.
        has_calls: Whether the response asks the program to call a tool.
        is_reply: Whether the response is a part of a chat turn's reply.
        error_class: The framework's own error for such a response.
    """
    meter = current_meter.get()
    assert meter is not None
    reason = endings.abnormal_reason(meter.stop_reasons or stop_reasons)
    if is_reply and endings.is_refusal(reason):
        meter.rejection = RefusedError()
    elif has_calls and reason is not None:
        problem = f"the model's response has ended with {reason!r}, so its tool calls may be incomplete and have not run"
        meter.rejection = error_class(f"{problem}. If it was too long, raise the limit on output tokens or shorten the input.")
