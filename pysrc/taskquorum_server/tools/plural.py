"""Formats counts with their nouns, for the output of `dev` and `demo`."""


def counted(count: int, noun: str) -> str:
    """Returns a count with its noun in the right number, such as `1 call` or `2 calls`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"
