"""Formats steps and questions for the command line."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from taskquorum.cli.plain_output import json_text


def step_name(step: Mapping[str, Any]) -> str:
    """Returns the step's name with its key, and with its count if the name and key were used before."""
    # The SDK appends "?" to a question's key, so that it cannot collide with a step of the same name.
    key = step["key"].removesuffix("?") if step.get("kind") in ("question", "signal") else step["key"]
    return str(step["name"]) + (f" [{key}]" if key else "") + (f" #{step['n'] + 1}" if step["n"] else "")


def question_text(question: Mapping[str, Any]) -> str:
    """Returns the prompt or the awaited signal, followed by the answer's schema and the deadline if there are any."""
    parts = [question.get("prompt") or (f"signal {question['signal']}" if question.get("signal") else question.get("name"))]
    parts.append(question.get("change"))
    if question.get("schema") is not None:
        parts.append(f"(schema {json_text(question['schema'])})")
    if question.get("deadline"):
        parts.append(f"(until {question['deadline']})")
    return " ".join(filter(None, parts))
