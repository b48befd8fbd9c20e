"""The demo's fake language model and the prompts for it: pure, so that one process can check every answer.

A file is summarized part by part. Each prompt carries the answer to the one before, as the turns of a conversation do.
"""

from __future__ import annotations

from taskquorum.demo import text

PARTS = 5
"""Model calls that summarize one file."""
ANSWER_WORDS = 6


def prompt(name: str, raw: bytes, answers: list[str]) -> str:
    """The prompt that follows `answers` in the summary of a file. No two prompts of a job are equal."""
    done = len(answers)
    part = raw[len(raw) * done // PARTS : len(raw) * (done + 1) // PARTS].decode("utf-8", "replace")
    return "\n".join([f"Summarize {name!r}, part {done + 1} of {PARTS}.", *answers[-1:], part])


def answer(asked: str) -> str:
    """The most frequent words below the prompt's first line."""
    return ", ".join(text.keywords(asked.partition("\n")[2], ANSWER_WORDS))


def summarize(name: str, raw: bytes) -> list[str]:
    """All answers for a file, without a provider."""
    answers: list[str] = []
    for _ in range(PARTS):
        answers.append(answer(prompt(name, raw, answers)))
    return answers
