"""Checks that the table of rejection messages matches the texts in the state machine's source."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from taskquorum_server._native import Refusal
from taskquorum_server.http.problems import from_outcome
from taskquorum_server.http.rejection_text import MESSAGES, REASONS, plain
from tests.api.fake_native import outcome

MACHINE = Path(__file__).parents[2] / "rust" / "machine" / "src"
TOKEN = re.compile(r"""//[^\n]*|"((?:[^"\\]|\\.)*)"|'(?:[^'\\]|\\.)'|[(){};]""", re.DOTALL)
REJECTION = re.compile(r"\b(refuse|refuse_task|refused|invalid)(?=\()|\blet detail =")

# Texts in the source that need no entry of their own.
WITHOUT_ENTRY = {
    # Notes on accepted commands, which no client sees.
    "{} items were not due",
    "{} of {} items were stale",
    "{} of {} bids came too late",
    # These rejections are not stored, so they are worded plainly in the source.
    "the command has no body or its kind is unknown to this release. Check that all nodes run the same release",
    "the leader changed before the command was applied (proposed in term {}, applied in term {}). Retry the request",
    "the node's session is not open. Open a new session and propose the command again",
    "the command is a duplicate, and its outcome was already acknowledged and discarded. Ignore this response",
    "a session must have a non-zero number and a node id of 1 to 255 bytes",
    "the session number is retired or belongs to another node. Open a session with a new number",
    # These rejections were worded plainly from the start.
    "the task's plan is already part of its graph. Submit the graph again to get a new plan",
    "the task's steps are outdated, because one of its dependencies has been retried. Submit the task again",
    (
        "the result would not be used, because the task or one of its dependencies has been retried. List the task's steps "
        "again, or retry it without a result"
    ),
    "the task is a speculative copy of the task {}. Retry that task instead",
    "the task no longer accepts the signal {}. Submit a new task for it",
    "only an agent with the label {} can hand a task back. Register it with that label",
    "a task closes at most {} signals",
    "the deadline of the task {} has passed. Submit it again with a later deadline, or fork it from a step",
}

# Entries whose text the source puts together: the format string, and the fragments that it inserts.
COMPOSED = {
    "the cluster has no room for more than {} {}": ["the cluster has no room for more than {} {}{}"],
    "the cluster has no room for more than {} {} (the setting limits.{})": [
        "the cluster has no room for more than {} {}{}",
        " (the setting limits.{})",
    ],
    "the tenant {} may have {} and would have {}: free some, or ask the operator to raise shares.{}": [
        "the tenant {} may have {} {} and would have {}: {}",
        "free some, or ask the operator to raise shares.{}",
    ],
    "the deadline is in {} ms; it would take {} ms from now at the earliest": [
        "the deadline is in {} ms; {}",
        "it would take {} ms from now at the earliest",
    ],
    **{f"there are {{}} {kind}": ["there are {} {}", kind] for kind in ("leases", "budgets", "quotas", "blobs")},
}


def template(literal: str) -> str:
    """Returns a Rust string literal on one line, with `{}` for each placeholder."""
    return re.sub(r"\{[^{}]*\}", "{}", re.sub(r"\\\n\s*", "", literal))


def sources() -> list[str]:
    return [path.read_text().partition("#[cfg(test)]")[0] for path in MACHINE.rglob("*.rs")]


def rejection_texts(source: str) -> Iterator[str]:
    """Yields the sentences in each call that rejects a command, and in each `let detail` statement."""
    for start in REJECTION.finditer(source):
        depth = 0
        for token in TOKEN.finditer(source, start.end()):
            depth += (token[0] in "({") - (token[0] in ")}")
            if token[1] and " " in token[1]:
                yield template(token[1])
            if depth == 0 and token[0] == (")" if start[1] else ";"):
                break


def test_every_rejection_text_has_an_entry() -> None:
    found = {text for source in sources() for text in rejection_texts(source)}
    assert len(found) > 100
    fragments = {fragment for parts in COMPOSED.values() for fragment in parts}
    assert found - set(MESSAGES) - fragments - WITHOUT_ENTRY == set()


def test_every_entry_has_a_text_in_the_source() -> None:
    literals = {template(token[1]) for source in sources() for token in TOKEN.finditer(source) if token[1]}
    expected = {fragment for stored in MESSAGES for fragment in COMPOSED.get(stored, [stored])}
    assert (expected | WITHOUT_ENTRY) - literals == set()


def test_a_new_rejection_stores_a_code_instead_of_a_text() -> None:
    assert len(MESSAGES) + len(WITHOUT_ENTRY) <= 229, "build the new rejection with Outcome::refused_for"
    codes = {code for source in sources() for code in re.findall(r'refused?_for\([^;]*?"([a-z_]+)",\s*&\[', source)}
    assert codes == set(REASONS)


def test_the_message_of_a_code_shows_its_arguments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(REASONS, "too_long", "{field} has {1} bytes, but the limit is {0}")
    rejected = outcome(refusal=Refusal.INVALID, field="/name", reason=("too_long", ["255", "300"]))
    assert from_outcome(rejected).detail == "name has 300 bytes, but the limit is 255"


def test_each_text_selects_its_own_message() -> None:
    for stored, message in MESSAGES.items():
        values = [str(100 + position) for position in range(stored.count("{}"))]
        assert plain(stored.format(*values), "/name") == message.format(*values, field="name"), stored


@pytest.mark.parametrize(
    ("field", "name"),
    [("/priority", "priority"), ("/tasks/3/gang/size", "gang.size"), ("/quotas/0", "the value"), (None, "the value")],
)
def test_message_names_the_field(field: str | None, name: str) -> None:
    assert plain("must be from 1 to 64", field) == f"{name} must be between 1 and 64"


def test_braces_in_a_name_are_not_placeholders() -> None:
    assert plain("there is no quota {field}").startswith("quota {field} was not found.")


@pytest.mark.parametrize("detail", ["", "a text from a newer release", "there is no quota " + "q" * 5_000])
def test_unknown_or_very_long_text_is_returned_unchanged(detail: str) -> None:
    assert plain(detail) == detail
