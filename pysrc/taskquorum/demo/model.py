"""The demo's fake language model and its prompts. Both are deterministic, so the demo can check every reply.

A file is summarized in parts. Each prompt includes the previous reply, like a turn in a conversation.
"""

from __future__ import annotations

from taskquorum.demo import text

PARTS = 5
"""Number of model calls needed to summarize one file."""
ANSWER_WORDS = 6


def prompt(name: str, raw: bytes, answers: list[str]) -> str:
    """Returns the next prompt for a file, given the replies so far. Every prompt in a job is unique."""
    done = len(answers)
    part = raw[len(raw) * done // PARTS : len(raw) * (done + 1) // PARTS].decode("utf-8", "replace")
    return "\n".join([f"Summarize {name!r}, part {done + 1} of {PARTS}.", *answers[-1:], part])


def answer(asked: str) -> str:
    """Returns the fake model's reply, which lists the most frequent words after the prompt's first line."""
    return ", ".join(text.keywords(asked.partition("\n")[2], ANSWER_WORDS))


def summarize(name: str, raw: bytes) -> list[str]:
    """Computes all replies for a file directly, without the provider."""
    answers: list[str] = []
    for _ in range(PARTS):
        answers.append(answer(prompt(name, raw, answers)))
    return answers
