"""Recognises whether a provider has refused a request because of its history. Providers say that only in their messages."""

from __future__ import annotations

import re
from typing import Final, Literal

from taskquorum.agent.for_adapters import provider_errors

Cause = Literal["too_long", "form", "unknown"]

_STATUSES: Final = (400, 404, 413, 422)
_LINK: Final = re.compile(r"https?://\S+")
_NEVER_AGAIN: Final = re.compile(
    r"(?i)content.?(?:filter|polic|management|exists risk)|usage polic|invalid_prompt|api.?key|(?:spend|spending|usage).limit"
    r"|(?<![\w:`])(?:moderation|flagged|safety|prohibited|inappropriate|sensitive|guardrail|credits?|billing|balance|payment|quota)\b"
)
"""Matches the refusals that are about content, a key or credit, but not a tool's name such as `get_balance`."""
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
    refusals = [(status, _LINK.sub("", text)) for status, text in provider_errors.refusals_in(error)]
    if any(_NEVER_AGAIN.search(text) for status, text in refusals if status in _STATUSES):
        return None
    return next(filter(None, (_cause(status, text) for status, text in refusals)), None)


def _cause(status: int, text: str) -> Cause | None:
    # Waiting helps against any other rate limit, even if its message asks for a shorter prompt.
    exceeds_whole_limit = status == 429 and "request too large" in text.lower()
    if status == 413 or exceeds_whole_limit:
        return "too_long"
    if status not in _STATUSES:
        return None
    if _TOO_LONG.search(text):
        return "too_long"
    if _FORM.search(text):
        return "form"
    return None if status == 404 else "unknown"
