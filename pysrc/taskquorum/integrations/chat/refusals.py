"""Recognises whether a provider has refused a request because of its history. Providers say that only in their messages."""

from __future__ import annotations

import re
from typing import Final, Literal

from taskquorum.agent.step_errors import provider_errors

Cause = Literal["too_long", "form", "unknown"]

_STATUSES: Final = (400, 404, 413, 422)
_NEVER_AGAIN: Final = re.compile(
    r"(?i)content.?(?:filter|polic|management|exists risk)|usage polic|invalid_prompt|moderation|flagged|safety|prohibited"
    r"|inappropriate|sensitive|guardrail|api.?key|credit|billing|balance|payment|quota|spend(?:ing)?.limit|usage limit"
)
"""Matches the refusals that are about content, a key or credit."""
_TOO_LONG: Final = re.compile(
    r"(?i)context.(?:length|window|size|limit)|(?:prompt|input|conversation|request) (?:is )?too (?:long|large)"
    r"|request_too_large|too many (?:input )?tokens|token count|(?:prompt|input) length|reduce the length"
)
_FORM: Final = re.compile(
    r"(?i)signature|reasoning_content|encrypted.content|thinking\W+(?:or|block)|\bitems?\b.*(?:not found|expired|without|lacks)"
    r"|tool.?(?:use|call|result)|function.?(?:call|response)|\broles?\b|\b(?:messages|contents|input)[.\[]\d"
)


def cause_of(error: BaseException) -> Cause | None:
    """Returns None if no other history can help, or if the request must not be sent again."""
    refusals = provider_errors.refusals_in(error)
    if any(_NEVER_AGAIN.search(text) for status, text in refusals if status in _STATUSES):
        return None
    for status, text in refusals:
        # A request that is larger than a whole minute's rate limit gets the status 429.
        if status == 413 or (status in (*_STATUSES, 429) and _TOO_LONG.search(text)):
            return "too_long"
        if status in _STATUSES:
            return "form" if _FORM.search(text) else "unknown"
    return None
