"""`logs --follow`: what a task emits, printed as it comes.

What always holds: standard output carries the task's text alone; attempts and gaps are remarks on standard error.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from dataclasses import asdict

import orjson

from taskquorum.cli.output import on_terminal, say, visible
from taskquorum.client.output import OutputChunk


def print_output(chunks: Iterable[OutputChunk], json: bool) -> None:
    """As JSON a line for each chunk. A new attempt, and text behind a gap, begin on a line of their own."""
    attempt, is_line_open = 1, False
    for chunk in chunks:
        if json:
            _write(orjson.dumps(asdict(chunk)).decode() + "\n")
            continue
        if chunk.is_gap or chunk.attempt != attempt:
            _write("\n" * is_line_open)
            say(_remark(chunk))
            attempt, is_line_open = chunk.attempt, False
        if chunk.text:
            _write(visible(chunk.text) if on_terminal() else chunk.text)
            is_line_open = not chunk.text.endswith("\n")
    if is_line_open and on_terminal():
        _write("\n")


def _remark(chunk: OutputChunk) -> str:
    if chunk.dropped is None:
        return f"[attempt {chunk.attempt}: output may be missing here]"
    return f"[attempt {chunk.attempt}: {chunk.dropped:,} bytes dropped]" if chunk.dropped else f"[attempt {chunk.attempt}]"


def _write(text: str) -> None:
    sys.stdout.write(text)
    sys.stdout.flush()
