"""Prints a task's output as it arrives, for `logs --follow`.

Standard output carries only the task's text. Notices about attempts, gaps and retried steps go to standard error.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict

from taskquorum.cli.output import on_terminal, print_json, print_text, say
from taskquorum.client.output import OutputChunk


def print_output(chunks: Iterable[OutputChunk], json: bool) -> None:
    """Prints the chunks as text, or as one JSON line each. Text after a gap or from a new attempt starts on a new line."""
    attempt = 1
    is_line_open = False
    steps: set[str] = set()
    for chunk in chunks:
        if json:
            shown = asdict(chunk) if chunk.step else {"attempt": chunk.attempt, "text": chunk.text, "dropped": chunk.dropped}
            print_json(shown, on_one_line=True)
            continue
        if chunk.is_gap or chunk.attempt != attempt:
            print_text("\n" * is_line_open)
            say(_remark(chunk))
            attempt = chunk.attempt
            is_line_open = False
        if chunk.begins and chunk.step in steps:
            # In a pipe no newline is added, so an attempt's text stays exactly as it was emitted.
            print_text("\n" * (is_line_open and on_terminal()))
            say(f"[step {chunk.step} began again: disregard its earlier text]")
        steps.add(chunk.step)
        if chunk.text:
            print_text(chunk.text)
            is_line_open = not chunk.text.endswith("\n")
    if is_line_open and on_terminal():
        print_text("\n")


def _remark(chunk: OutputChunk) -> str:
    if chunk.dropped is None:
        return f"[attempt {chunk.attempt}: output may be missing here]"
    return f"[attempt {chunk.attempt}: {chunk.dropped:,} bytes dropped]" if chunk.dropped else f"[attempt {chunk.attempt}]"
