"""The default schema of a question, and the errors for answers that could approve something by accident."""

from __future__ import annotations

from typing import Final

from taskquorum.errors import ConflictError, InvalidError

YES_OR_NO: Final = {"type": "boolean"}
"""The schema of a question that has none. Any text, even "no", would be true in `if await ctx.ask(...)`."""


def suits_yes_or_no(otherwise: object) -> bool:
    """Returns whether a question without a schema is a yes-or-no question, given its answer at the deadline or None."""
    return otherwise is None or isinstance(otherwise, bool)


def not_yes_or_no(answer: str) -> InvalidError:
    """Returns the error for an answer that is neither true nor false. `answer` is its JSON text."""
    return InvalidError(
        f"the answer must be true or false, got {answer[:100]}. To accept other answers, the task must ask with schema=, as in "
        'schema={"type": "string"}'
    )


def question_id_needed(questions_asked: int) -> ConflictError:
    """Returns the error for an answer without an id, which could reach another question than the one that was read."""
    return ConflictError(
        f"the task has asked {questions_asked} questions, so the answer must name one. Read the task, and pass the id of its "
        "open question as question=",
        code="question_needed",
        field="question",
    )
