"""Recognises the errors with which a provider rejects a field that the SDK has added to the request."""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Final

_BAD_REQUEST: Final = (400, 422)
_NAMES_LIMIT: Final = re.compile(r"(?i)max(?:imum)?[ _]?(?:output|completion|new)?[ _]?tokens")
_CONTEXT: Final = re.compile(r"(?i)context.(?:length|window|size|limit)")
_TOO_HIGH: Final = re.compile(r"(?i)too (?:large|big|high)|at most|less than|<=|exceed|range|between|maximum")
_COUNTS_REQUESTS: Final = re.compile(r"(?i)requests[ _]per|\bRP[MD]\b|(?:request|call) rate|concurren")
_REACHED: Final = re.compile(r"(?i)\breached|higher max|could not finish")
_MAXIMUM: Final = re.compile(r"(?<![\w.-])[1-9]\d{3,8}(?![\w-])")


class Objection(Enum):
    """Why a provider has rejected a request to which the SDK added a limit on output tokens."""

    RATE = auto()
    """The request exceeds the account's rate limit or credit. The output limit that the SDK added may be the cause, because some
    providers count all of those tokens in advance.
    """
    ABOVE_MAXIMUM = auto()
    """The output limit that the SDK added is more than the model can produce. The SDK can drop it without exceeding the budget.
    """
    REACHED = auto()
    """The model reached the output limit that the SDK added before it produced any text, for example while reasoning."""
    FIELD = auto()
    """Any other error about the output limit that the SDK added, such as an unsupported field name."""


def to_limit(status: int, text: str, limit: int) -> Objection | None:
    if (status in (402, 413, 429) and "token" in text.lower()) or (status == 429 and not _COUNTS_REQUESTS.search(text)):
        return Objection.RATE
    # The input plus the added output limit exceeds the model's context window.
    if status in _BAD_REQUEST and _CONTEXT.search(text):
        return Objection.ABOVE_MAXIMUM
    if status not in _BAD_REQUEST or not _NAMES_LIMIT.search(text):
        return None
    if _REACHED.search(text):
        return Objection.REACHED
    names_less = _TOO_HIGH.search(text) and any(int(number) < limit for number in _MAXIMUM.findall(text))
    return Objection.ABOVE_MAXIMUM if names_less else Objection.FIELD


def is_about_usage(status: int, text: str) -> bool:
    return status in _BAD_REQUEST and ("stream_options" in text or "include_usage" in text)
