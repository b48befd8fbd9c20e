"""Widens claims that are written like a shell's patterns, so that they cover at least what the shell would match."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from taskquorum_server._native import CLAIMS_MAX

_BRACES: Final = re.compile(r"\{([^{}]*(?:,|\.\.)[^{}]*)\}")
"""The innermost list, as in `{c,h}`, or range, as in `{1..9}`."""
_EXPANSIONS_MAX: Final = 4 * CLAIMS_MAX


def widened(patterns: Sequence[str]) -> list[str]:
    """Replaces `**/` with `*`, and adds a claim for each item of a list in braces.

    If that gives too many claims, a `*` stands for each list instead.
    """
    found = [pattern.replace("**/", "*") for pattern in patterns]
    listed = dict.fromkeys(found)
    left = list(listed)
    for _ in range(_EXPANSIONS_MAX):
        if not left:
            break
        pattern = left.pop()
        if braces := _BRACES.search(pattern):
            items = braces[1].split(",") if "," in braces[1] else ["*"]
            left += dict.fromkeys(pattern[: braces.start()] + item + pattern[braces.end() :] for item in reversed(items))
        elif pattern:
            listed[pattern] = None
    if left or len(listed) > CLAIMS_MAX:
        return list(map(_with_wildcards, found))
    return found if len(listed) == len(set(found)) else list(listed)


def _with_wildcards(pattern: str) -> str:
    while _BRACES.search(pattern):
        pattern = _BRACES.sub("*", pattern)
    return pattern
