"""The types of what a journal stores. Stored journals must stay readable, so never rename or reuse a value.

Old journals can also have the task notes `has_failed` and `last_resorts`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal, TypedDict

type Kind = Literal["step", "effect", "sleep", "child", "question", "signal"]
type EntryKind = Kind | Literal["legacy"]
"""`legacy` is never stored. It stands for an entry from before machine version 7, which has no kind (see legacy/rows.py)."""

type Status = Literal["open", "begun", "sleeping", "called", "asked", "completed", "failed"]
"""The status of a journal entry.

An effect is recorded as `begun` before its function runs. A call that waits is `sleeping` (for a timer), `called` (for a child
task) or `asked` (for input). A call that has ended is `completed` or `failed`.
"""
type Mark = Literal["abandoned", "cancel", "defer", "reopen", "reopen_at_retry"]
"""An instruction that a record sends in place of a status."""
type Doubt = Literal["lost", "repeat", "checkpoint", "unverifiable", "restart"]
"""The reason why an effect may already have happened. `_PROMPTS` in effects/prompts.py describes the reasons.

`checkpoint` means that a task has resumed from a checkpoint and reached an effect that it may have run before saving it.
`unverifiable` is the same case with possibly different arguments in the two calls, so `verify` could miss the first call.
"""
type Shared = Literal["key", "inputs", "line"]
"""What an effect has in common with a record that it may repeat, besides its name (see effects/comparison.py)."""


class Notes(TypedDict, total=False):
    """Metadata that the SDK stores with a journal entry. Apart from `input_patch`, it must fit into 2 KiB.

    `DurableCall.notes` collects a call's notes and leaves out empty, false and zero values, so a flag is tested with `in`.
    """

    history_version: int
    """Marks an adapter's read of its session (steps/session.py)."""

    # The call's inputs (step_inputs/).
    fingerprint: str | None
    stable: list[str] | None  # The fingerprint without fields at their defaults, and marks for those fields.
    shape: str | None  # The fingerprint without UUIDs and timestamps.
    inputs: Mapping[str, str]  # A short digest of each argument and captured value, and of the branch's arguments.
    traits: Mapping[str, str]
    gist: str  # For a model call, the fingerprint without the system prompt and settings.
    request: str  # A digest of the whole request, if the fingerprint is not one. Only a rerun reads it.
    version: str  # For a model call, a digest of the agent's version.
    data_version: int  # Counts the retries that have changed the task's data.

    # The call's place in the function. `DurableCall` describes those without a comment.
    branch: str
    inline: bool  # `asyncio.wait_for` did not count as a branch.
    position: int
    turn: int
    offset: int
    site: str | None
    checkpoint: str | None
    saved: bool  # The run had saved a checkpoint before the call.
    resumed: bool  # The run had read an earlier attempt's checkpoint.
    in_loop: bool  # The call is in a loop that saves checkpoints.
    in_outer_loop: bool  # The effect or child comes before such a loop, inside another loop.

    # What a replay may expect of the call.
    strict: bool  # The task began under strict replay (strictness.py).
    at_ms: int  # The time from the start of the run to the call or its cancellation.
    after_timeout: bool  # The call was made after an asyncio timeout expired while the task was suspended.
    timed_out: bool  # The call was cancelled by an asyncio timeout that expired while the task was suspended.
    woken: bool  # A timer or I/O triggered the call or its cancellation.
    timed: bool  # The call's branch has no fixed order.
    ambiguous: bool  # An identical call has no fixed order either.
    unordered: bool  # The outcome is not delivered in journal order.
    in_thread: bool  # An enclosing step was called from one of the function's own threads.
    optional: bool  # A replay need not repeat the call.

    # What happened besides the outcome.
    absorbed: bool  # The step's function caught a cancellation.
    replaced: bool  # A retry or fork has supplied the result.
    changed: dict[str, str]  # The earlier digests of the inputs that changed during the step.
    changed_to: list[
        Any
    ]  # The order of the last outcome at the step's end (-1 if it was cancelled), followed by the new digests.
    input_patch: str  # Those changes as JSON text, if a replay can repeat them (input_changes.py).
    unstored: list[str]  # The code and the message for something that the step did and that could not be stored.
    patch: list[Any]  # The key of the extra row with the changes to watched values, and that order.
    error_key: str  # The key of the extra row with a large error.
    stream_key: str  # The key of the extra row with an unfinished stream.
    lost: str  # The parts of an error that could not be stored.
    reuses: bool  # The graph is a plan whose completed tasks were left out (steps/plan_reuse.py).
    items: str  # A digest of the items of a map (steps/maps.py).
    sample: str  # Identifies some of those items.
    keys: dict[str, int]  # The keys that the step has read or written (attempt/key_turns.py).
    job: list[Any]  # The key of a provider's background job, and what has been charged for it.
    # The cost that the SDK charged to this step. It is not charged again if the step's caller reports it with `ctx.add_cost`.
    unreported: dict[str, int]

    # Effects (effects/doubts.py).
    effect: list[str]  # Digests of the name and keys, of the inputs, and of the branch.
    failure: Literal["known", "unknown"]  # Whether the error leaves the outcome unknown.
    doubt: Doubt
    line: str  # A digest of the calling function's name, the line within it, and the lengths of that and the outermost function.
    bound: str  # A digest of the inputs in their usual spelling, if the call had another (step_inputs/spellings.py).
    own_key: str  # A digest of `key=`, without the enclosing steps and scopes.
    repeats: list[Any]  # The unclaimed record that this call may repeat, as its mark and `Shared`.
    recovered: bool  # The result came from `verify` or a person.
    uncharged: bool  # The call was charged nothing, because its error looked like a refusal.
    claims_kept: bool  # An effect inside this step has claimed a record that a retry, a fork or a rollback had kept.
    follows: list[Any]  # The earlier call that this one may be retrying, as its `mark` and `_Likeness` (see effects/doubts.py).

    # Questions and signals.
    matched: bool  # The answer does not depend on earlier data, so the cluster keeps it in a rollback.
    opens_effect: bool  # The wait is the first call of an effect's function.
    closes: bool  # The wait closes the task's queue of signals.
    old_answer: int  # The number, from 1, of the legacy answer that was used.

    # Rows that are not calls: extra rows, and the values of `ctx.read` (steps/key_reads.py).
    is_input: bool  # Marks every extra row.
    bytes: int
    revision: int
    until: int  # The last of the consecutive reads that share this row.
    writer: dict[str, Any] | None  # The step that was about to write the key.
    reread: dict[str, int]

    # For people. docs/reference/replay.md describes them, and a replay ignores them.
    start_ms: int
    duration_ms: int
    waited_ms: int
    retries: int
    model: str
    input_tokens: int
    output_tokens: int
    input: Any
    input_cut: bool
    input_key: str  # The key of the extra row with a large input.


class TaskNotes(TypedDict, total=False):
    """Metadata about the whole task, which one attempt stores for the next. It is limited to 8 KiB."""

    exact: list[list[str]]  # The names and keys of calls that must not be matched by position.
    equal_inputs: list[str]  # The names of calls that may take only records with equal digests.
    ordered_after: int  # The order after which legacy entries are delivered in journal order.
    forgotten: list[str]  # Marks for the effects and children that `forget_steps` has deleted.
    forgotten_keys: list[str]  # Digests of the names and keys of those effects.
    forgotten_places: dict[str, list[list[str]]]  # The `site` and `line` of those effects, by a digest of the name.
    forgotten_kept: list[list[str]]  # Those effects that a retry or fork had kept, and no call had claimed (effects/kept.py).
    kept_digests: dict[str, list[str]]  # The same effects by name, until a decision settles them (effects/identical.py).
    kept_counts: dict[str, int]  # The number of those effects that `kept_digests` has no room for, by name.
    claimed_kept: list[int]  # The journal's generation, followed by the numbers of the kept effects that calls have claimed.
    unknown_outcomes: list[list[Any]]  # The effects with unknown outcomes whose records `forget_steps` has deleted.
    stale: dict[str, Any]  # The orders whose calls followed an error that has been reopened.
    cost_counted_until: int  # The order up to which `ctx.add_cost` has been charged.
    shown_question: Sequence[int]  # The number of a question in an asyncio timeout, and the end of its suspension.
    # Keeps an asyncio timeout from restarting at each suspension, as `(number of the newest journal row, cluster time of
    # expiry)`. If the journal has gained a row by the next suspension, the expiry is computed again.
    timeout_due: Sequence[int]
    running_effects: list[str]  # The effects whose threads have outlasted an attempt.
    locks_in_doubt: list[str]
    newer_apis: bool  # Whether requests to Gemini's Interactions and Bedrock's Converse are steps.
    lost_state: list[Any]  # The number of a step whose change an adapter cannot restore, and a message about it.
    raised_by: dict[str, Any] | None  # The call whose error has failed the last attempt.
    # How many times in a row the task has paused for an unhandled rate limit, and how many steps it had completed by then.
    refusals: Sequence[int]
    mismatch: dict[str, Any]  # For people: the record that a replay error or warning is about (mismatches.py).
