"""Says what a provider's stop reasons and error codes mean. typescript/src/ai/endings.ts has the same rules."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

_NORMAL: Final = frozenset(
    {
        "compaction",
        "complete",
        "completed",
        "end_turn",
        "eos",
        "eos_token",
        "function_call",
        "pause_turn",
        "requires_action",
        "stop",
        "stop_sequence",
        "tool_call",
        "tool_calls",
        "tool_use",
    }
)
_REFUSAL: Final = re.compile(r"refusal|content_filter|guardrail_intervened|safety|recitation|blocklist|prohibited_content|spii")
_STATUSES: Final = (
    (re.compile(r"rate_limit|insufficient_quota|slow_down"), 429),
    (re.compile(r"overloaded"), 529),
    (re.compile(r"server_error|api_error"), 500),
    (re.compile(r"request_too_large"), 413),
    (re.compile(r"content_filter|context_length|invalid_|image_|_policy"), 400),
)


def abnormal_reason(stop_reasons: Iterable[object]) -> str | None:
    """Returns the stop reason of a response that may be incomplete. That is every reason that is not known to be normal."""
    names = {str(reason).lower().replace("-", "_") for reason in stop_reasons if reason}
    return min(names - _NORMAL, default=None)


def is_refusal(reason: str | None) -> bool:
    return reason is not None and _REFUSAL.search(reason) is not None


def status_of(error: Any) -> int | None:
    """Returns the HTTP status that fits an error in the body of a 200 response, or None if its code is unknown."""
    fields = error if isinstance(error, dict) else {}
    for code in (str(fields.get("code")), str(fields.get("type"))):
        if re.fullmatch(r"[45]\d\d", code):
            return int(code)
        for pattern, status in _STATUSES:
            if pattern.search(code):
                return status
    return None
