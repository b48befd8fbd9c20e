"""Generates docs/reference/errors.md.

The codes and their statuses are collected from the sources. Generation fails unless MEANINGS and TASK_ERRORS describe exactly the
codes that were found.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping
from typing import Final

from taskquorum import errors
from taskquorum.common import protocol
from tools.docs import ROOT
from tools.docs.markdown import table, wrapped

KINDS: Final = {
    name: kind for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, errors.ProblemError)
}

INTRODUCTION: Final = """# Error codes

When a node rejects a request, it responds with a problem document (RFC 9457). The Python client raises `ProblemError` or one
of its subclasses, as stated in each section below.

```json
{{
  "type": "about:blank",
  "title": "Not valid",
  "status": 422,
  "detail": "unknown field 'priorty'. Did you mean 'priority'?",
  "code": "unknown_field",
  "field": "/priorty"
}}
```

Programs should check `code`, which stays the same between releases. `detail` is a message for people and may change. `field` is a
JSON pointer into the request body, or the name of a parameter or header. If you submit an array of tasks, the response has status
202, and each rejected item has a problem document as its `error`.

The *Retry* column shows whether the same request may succeed later. Responses with status 429, 503 or 507 have a `Retry-After`
header, and `Client` retries them automatically until its `timeout_s` has passed. After a 429 or 503, its error is then a
`ServerUnreachableError`. If no try can have had an effect, that error is also the `BusyError` or `UnavailableError` with
the node's code.

Codes by HTTP status:
{index}

A task that fails has its own `error.code`. See [task errors](#task-errors) and [task warnings](#task-warnings).
"""
STATUSES: Final = {
    400: ("Bad request", "The request is not valid HTTP, or its body is not valid JSON."),
    401: ("Unauthorized", "The request has no valid token. See [access control](../operations/access.md)."),
    403: ("Forbidden", "The caller is not allowed to make this request. See [access control](../operations/access.md)."),
    404: ("Not found", "The object does not exist, belongs to another tenant, or was deleted after the retention period."),
    405: ("Method not allowed", "The path exists, but does not support this HTTP method."),
    408: ("Request timeout", "The request arrived too slowly."),
    409: ("Conflict", "The current state of the task, lock, agent or node does not allow the request."),
    410: ("Gone", "The request needs history that has been deleted."),
    412: ("Precondition failed", "A conditional write found a different revision than it expected."),
    413: ("Content too large", "A part of the request exceeds a [limit](limits.md)."),
    415: ("Unsupported media type", "The request body is in a format that the endpoint does not accept."),
    416: ("Range not satisfiable", "The requested part of a blob does not exist."),
    422: ("Not valid", "The request is well formed, but its content is invalid. `field` shows where the problem is."),
    429: ("Too many requests", "A limit has been reached for now. The request had no effect."),
    431: ("Header fields too large", "The request has too many headers, or they are too large."),
    500: ("Internal error", "The request failed because of a bug in taskquorum, or because the blob bucket refused it."),
    502: ("Bad gateway", "A service that the node depends on has failed."),
    503: ("Unavailable", "The node cannot serve the request now. It had no effect, unless the code is `outcome_unknown`."),
    505: ("HTTP version not supported", "The API uses HTTP/1.1."),
    507: ("Disk or memory nearly full", "The node rejects new work, but running tasks can still finish."),
}
"""The heading and the introduction of the section for each HTTP status."""
MEANINGS: Final = {
    "agent_id_in_use": (
        "Another process is registered with this agent id. Use a different id, or wait until that process's lease expires."
    ),
    "blob_lost": "All copies of the [blob](../operations/blob-storage.md) have been lost. Upload it again.",
    "blob_mismatch": (
        "The uploaded data does not have the SHA-256 that you announced, and was discarded. Check the hash and upload it again."
    ),
    "blob_unavailable": (
        "The blob could not be read from or written to a disk, the bucket or another node. After a 503, retry, and check the "
        "node's log if this continues. A 500 means that the bucket has refused an upload, so correct its settings first."
    ),
    "body_too_large": (
        "The request body, or one task in a batch, is too large. Upload large data as a [blob](../guides/files.md)."
    ),
    "budget_exhausted": (
        "The request reserves more than the [budget](../guides/budgets.md) has left. Raise the budget's limits, or use "
        "another budget."
    ),
    "busy": "The node has too many requests, commands or streams in progress. Retry later, or use another node.",
    "compacted": (
        "The revision or log entry has been deleted. Read the current state and continue from there. `oldest` is the oldest "
        "one that is still available."
    ),
    "conflict": (
        "The [conflict policy](../guides/conflicts.md) rejected the request, because a deadline cannot be met or a key "
        "changed after it was read. Retry with current values, or use another `conflict_policy`."
    ),
    "cost_too_high": (
        "The estimated cost of the graph exceeds its limit for the unit named in `limit`. Make the graph cheaper, or raise "
        "the limit."
    ),
    "cycle": "The dependencies form a cycle. Remove a dependency between the tasks listed in `cycle`.",
    "deadline_missed": "The graph is forecast to miss a deadline, and `strict` is on. Set a later deadline, or add agents.",
    "deadlock": (
        "Waiting for this [lock](../guides/locks.md) would deadlock the owners listed in `circle`. Release your locks, and "
        "always acquire them in the same order."
    ),
    "disk_full": "Less than 5 % of the node's disk is free, or a blob does not fit. Free some space, or use another node.",
    "duplicate_id": "Two tasks in the graph have the same id. Give each task a unique id, or leave the ids out.",
    "duplicate_name": "Two tasks in the graph have the same name. Give each task a unique name.",
    "empty": "The request contains no tasks to run. Send at least one.",
    "exists": (
        "The id is already used by an object with different content, or the owner already holds the lock in shared mode. Use "
        "a new id, or release the lock first."
    ),
    "fenced": (
        "The node has stopped serving because its state is damaged or differs from that of the other nodes. Use another node "
        "while it recovers."
    ),
    "foreign_host": (
        "The node runs without tokens and does not accept this `Host` header. Add the host name to "
        "[`allowed_hosts`](../operations/access.md#browsers)."
    ),
    "foreign_origin": (
        "The node runs without tokens and does not accept requests from this web page. Add the page's origin to "
        "[`allowed_hosts`](../operations/access.md#browsers)."
    ),
    "forgotten": (
        "The graph cannot be retried, because a task that it needs was deleted after the retention period. Submit the graph "
        "again."
    ),
    "graph_too_large": (
        "The graph has too many tasks or levels. `limit` names the limit and `max` gives its value. Make the graph smaller."
    ),
    "headers_too_large": "The request line and headers are too large. Shorten the URL or the headers.",
    "headers_too_many": "The request has too many headers. Remove some.",
    "http_version": "The request uses an unsupported HTTP version. Use HTTP/1.1.",
    "idempotency_mismatch": (
        "The idempotency key was already used with a different body. Use a new key, or resend the original body."
    ),
    "internal": "The request failed because of a bug. Report it with the traceback from the node's log.",
    "internal_invariant": (
        "The command was not applied, because it would have made the cluster's state inconsistent. Report this as a bug."
    ),
    "invalid": "A value is out of range, has the wrong type or contradicts another value. Correct it as `detail` describes.",
    "invalid_token": "The token is unknown, expired or revoked, or the JWT was rejected. Get a new token.",
    "journal_unsupported": (
        "The agent sent a journal entry, but did not register with the label `taskquorum.journal`. Register it with that label."
    ),
    "key_too_large": "The key is longer than 1,024 bytes. Use a shorter key.",
    "lagging": "The node does not [follow the current log](../operations/administration.md#health-checks). Use another node.",
    "limit_exceeded": (
        "The cluster has reached its limit for this kind of object, such as locks, leases or budgets. Delete unused objects, "
        "or retry later."
    ),
    "lock_held": "The lock did not become free in time. `holder` identifies its owner. Retry later, or wait longer.",
    "malformed": "The URL or a header cannot be decoded. Correct it as `detail` describes.",
    "malformed_json": "The request body is missing or is not valid JSON. Send valid JSON in UTF-8.",
    "malformed_request": (
        "The request is not valid HTTP/1.1. Correct it as `detail` describes, and use `http://` unless the port has TLS."
    ),
    "member_alive": "The node cannot be replaced while it is running. Stop it first.",
    "memory_full": (
        "The nodes have no [memory](../operations/capacity.md#memory) for more unfinished tasks. Retry when more tasks have "
        "finished, or raise `memory_bytes`."
    ),
    "method_not_allowed": "The endpoint does not support this method. Use a method from the `Allow` header.",
    "missing_argument": "A required parameter of the template has no value. Pass an argument for it.",
    "missing_field": "A required field is missing. Add the field that `field` points to.",
    "missing_scope": "The token lacks the required scope. Use a token that has one of the scopes listed in `scopes`.",
    "negotiation_over": (
        "The task has already been awarded, or all rounds of bidding are over. Read the negotiation to see the outcome."
    ),
    "no_agent": (
        "No running agent can take the task, and `strict` is on. Start a suitable agent, or correct the task's type and "
        "requirements."
    ),
    "no_answer": "The scheduler did not respond in time. Retry, and check the leader's load if this continues.",
    "no_backup": "The backup could not start, for example because two backups are already running. Retry later.",
    "no_leader": (
        "No leader has responded for 1 s, because of an election or because a majority of the nodes is unreachable. Retry, "
        "and run `taskquorum cluster status` if this continues. Writes that were already waiting keep their timeout of 10 s."
    ),
    "no_result": (
        "The task has not completed, so it has no result. `task_status` gives its status. Wait for the task, or read its error."
    ),
    "no_snapshot": "The node could not take a snapshot. Check its log for the cause.",
    "no_such_call": "The API has no endpoint at this path. Look up the path in the [HTTP API reference](api.md).",
    "no_verification": "No node finished verifying its state in time. Retry with a higher `timeout_ms`.",
    "not_found": "The task, agent, key, lock, document or node was not found. Check the id and the tenant.",
    "not_transferred": "No other node took over as leader. Check that the target node is healthy, then retry.",
    "nul_character": "A name or the URL contains the NUL character (U+0000). Remove it.",
    "number_out_of_range": "An integer needs more than 64 bits, or a number exceeds 1.7 × 10³⁰⁸. Send it as a string.",
    "restore_unconfirmed": (
        "The cluster was [restored](../operations/backup.md#restore), and is on hold until an administrator runs `taskquorum "
        "cluster confirm-restore`."
    ),
    "members_absent": "Access control can be turned off only while every node is running. Start or remove the named nodes.",
    "cluster_id_required": "Send the request again with the response's `cluster_id` in `Taskquorum-Cluster`.",
    "other_cluster": "The node belongs to another cluster than the one that the client has used so far. Correct the addresses.",
    "restored_tokens": "The backup has tokens. Revoke them, or confirm the restore with `keep_tokens`.",
    "separate_clusters": (
        "The nodes in `--cluster` have formed [separate clusters](../operations/alerts.md#unknown_members). Keep one of them."
    ),
    "old_machine_version": "The cluster's machine version is too low for this node. Transfer leadership to an upgraded node.",
    "outcome_unknown": (
        "The change may or may not take effect. Retry with the same task id or idempotency key, so that it is applied only once."
    ),
    "payload_too_large": (
        "Task data, a result, a checkpoint, a value, an answer or an expanded request exceeds its limit. Upload large data as "
        "a [blob](../guides/files.md), or split the request."
    ),
    "plan_expected": (
        "A planning task returned a result that is not a graph. Return a [graph](../guides/graphs.md) from its function."
    ),
    "precondition_failed": (
        "The object was changed, created or deleted after you read it. `current` describes its present state. Read it again, "
        "then retry."
    ),
    "range_not_satisfiable": "The `Range` header starts after the end of the blob. Request a range within the blob's size.",
    "no_name": "The [provider](../operations/sign-in.md#providers) sent no verified name. Check `oidc_name_claim`.",
    "no_role": "The person has no [role](../operations/sign-in.md#roles). Give them one at the provider, or in `oidc_roles`.",
    "provider_error": "The sign-in provider is unreachable, or does not match the `oidc_*` settings. `detail` has the cause.",
    "sign_in_failed": "The code or the ID token of a sign-in is invalid. Sign in again.",
    "sign_in_off": "[Sign-in](../operations/sign-in.md) is not configured on this node. Use a token.",
    "question_needed": (
        "The task has asked several questions, so an answer must name its question. Read the task, and pass the id of the open "
        "question as `question`."
    ),
    "rate_limited": "The token has exceeded its `requests_per_s`, or the node its rate of sign-ins. Send fewer requests.",
    "request_timeout": "The node did not receive the whole request in time, and closed the connection. Send the request again.",
    "session_busy": (
        "The [session](../guides/conversations.md#when-the-session-is-busy) has the unfinished turn `current_turn`. Wait for "
        "it, or cancel it."
    ),
    "session_deleting": "The session is being deleted. Send the request again when it is gone.",
    "settled": "The conflict has already been resolved. Read it to see the outcome.",
    "skip_not_allowed": "Skipping time is disabled on this node. For tests, start the node with `--allow-skip-time`.",
    "stale_agent": "A newer registration with the same agent id has replaced this one. Give each agent process its own id.",
    "stale_epoch": (
        "The attempt no longer holds the task, because the task has finished or has another attempt. Stop working on it. If "
        "you were answering a question, read the task again."
    ),
    "stale_read": (
        "The state changed while the request was being processed. Read it again, then retry. If a task's "
        "[write to a key](../guides/conflicts.md#updating-a-key) was refused, end its attempt."
    ),
    "stale_token": "The lock has expired or has another holder. Stop using the protected resource, and acquire the lock again.",
    "starting": "The node or its scheduler is still starting. Retry in a few seconds.",
    "stopped": "The node has stopped. Check its log for the cause, and restart it.",
    "stopping": "The node is shutting down. Use another node.",
    "tenant_in_use": (
        "The tenant cannot be deleted while it has unexpired tokens or schedules. [Remove "
        "them](../operations/access.md#remove-a-tenant) first, or run `taskquorum tenant reset` to reset only its limits."
    ),
    "tenant_limit": (
        "The tenant has reached the limit or [share](../operations/administration.md#shares) that `detail` names. Retry "
        "later, or ask an operator to raise it."
    ),
    "too_deep": "The JSON is nested more than 64 levels deep. Flatten it, or send the nested part as a string.",
    "too_many_connections": (
        "The node has too many connections, in total or from your address. Close idle connections, use another node, or "
        "[raise the limit](configuration.md#tuning-by-symptom)."
    ),
    "too_many_dependencies": "The graph has more than 100,000 dependencies. Remove some, or split the graph.",
    "too_many_items": "The batch has more than 1,000 items. Split it into several requests.",
    "too_many_live_tasks": (
        "The cluster has reached its limit of unfinished tasks. Retry later, or raise the setting `limits.live_tasks`."
    ),
    "too_many_parameters": "The query string has too many parameters. Remove some.",
    "too_many_pool_problems": (
        "The tenant has 64 pools with a [problem report](../operations/autoscaling.md#report-why-agents-cannot-start), or the "
        "leader has no room for more. Retry after other reports have expired."
    ),
    "too_many_sessions": "More than 10,000 sessions would have to be sorted. Pass a longer `prefix`, or order them by name.",
    "too_many_task_types": "The tenant has 256 [published task types](../integrations/mcp.md). Unpublish one first.",
    "too_many_registrations": (
        "The agent id is being registered too often, probably because two processes use it. Give each process its own id."
    ),
    "too_many_steps": (
        "The task has reached 10,000 steps, 64 MiB of step records or 1,000 open questions. [Discard old "
        "steps](../guides/waiting.md#loops-without-end), or move work into child tasks."
    ),
    "transaction_conflict": (
        "The Python client gave up on a transaction, because the keys that it read changed during every attempt. Retry later."
    ),
    "transaction_too_large": "The transaction reads or compares too many bytes. Split it into several transactions.",
    "turn_returned": "The turn cannot be retried, because its function has already returned. Submit a new turn.",
    "turn_superseded": "The turn cannot be retried, because its session has a newer turn or update. Submit a new turn.",
    "two_producers": "An artefact in the graph has two sources. Give each artefact only one source.",
    "unauthorized": "The request has no token. Send one in the header `Authorization: Bearer TOKEN`.",
    "unexpected_body": "The endpoint does not accept a request body. Send the request without one.",
    "unknown_agent": "The agent is not registered, or its registration has been deleted. Check the id, or register again.",
    "unknown_argument": "The template has no parameter with this name. Correct or remove the argument.",
    "unknown_blob": (
        "The tenant has no [blob](../guides/files.md) with this hash, or its upload is unfinished. Upload the blob first."
    ),
    "unknown_budget": "The budget was not found. Check the name, or create the budget.",
    "unknown_dependency": (
        "A dependency refers to a task that does not exist. Use the id of an existing task, or the name of a task in the same "
        "graph."
    ),
    "unknown_field": "The body has a field that the endpoint does not accept. Check its spelling and where it is nested.",
    "unknown_parameter": (
        "The query string has an unknown parameter, or a template uses a parameter that it does not declare. Check the spelling."
    ),
    "unknown_quota": "The quota was not found. Check the name, or create the quota.",
    "unknown_template": "The template was not found. Check the name and the tenant, or create the template.",
    "unreachable_input": (
        "A task consumes an artefact that no task produces. Add a task that produces it, or list it as an input of the graph."
    ),
    "unsupported_content_encoding": "The request body is compressed. Send it without `Content-Encoding`.",
    "unsupported_media_type": (
        "The endpoint does not accept this `Content-Type`. Use the type that `detail` names, usually `application/json`."
    ),
    "upgrade_with_body": "A request with a body asked for a protocol upgrade. Remove the `Upgrade` header.",
    "would_lose_quorum": (
        "The change would leave the cluster without a majority of working voters. Bring more voters online first."
    ),
    "writes_stopped": (
        "Writes are rejected because no majority of the nodes has the same state. Run `taskquorum cluster status`, and see "
        "the alert [`state_inconsistent`](../operations/alerts.md#state_inconsistent)."
    ),
    "wrong_state": (
        "The task's status does not allow this operation. `task_status` gives the status. Read the task again before you "
        "decide what to do."
    ),
    "wrong_task_type": (
        "The token is [limited to other task types](../operations/access.md#limit-a-token-to-task-types). Use a token that "
        "allows this type."
    ),
    "wrong_tenant": (
        "The token belongs to another tenant, or the request needs a token for all tenants. Use a token for the right tenant."
    ),
}
"""The cause and the remedy for each code of a rejected request."""
RETRY: Final = {
    **dict.fromkeys(("agent_id_in_use", "lock_held", "no_result", "not_transferred", "transaction_conflict"), "later"),
    **dict.fromkeys(("session_busy", "session_deleting"), "later"),
    "outcome_unknown": "yes, with the same id",
    "request_timeout": "yes",
}
"""Overrides the Retry column for codes where the exception's `retryable` attribute would be misleading."""
TASK_ERRORS_INTRODUCTION: Final = (
    "The `error` of a failed task has the fields `code`, `message` and `retryable`. A task function can set its own code with "
    "`raise TaskFailed(code)`. Any other exception uses its class name as the code, and the task is "
    "[retried](../guides/tasks.md#retries). taskquorum itself sets the codes below."
)
TASK_ERRORS: Final = {
    "*_not_json": (
        "no",
        "A result, checkpoint or step result cannot be encoded as JSON. Convert it first. `*` is `result`, `checkpoint` or "
        "`step`.",
    ),
    "*_too_large": (
        "no",
        "A result, step result or checkpoint exceeds 64 MiB, or a plan exceeds 1 MiB. Upload the data as a "
        "[blob](../guides/files.md).",
    ),
    "*_wrong_type": (
        "no",
        "A value does not match its [type annotation](../guides/types.md). Correct the value or the annotation. `*` is "
        "`data`, `result` or `step`.",
    ),
    "budget_exhausted": (
        "no",
        "The task needs more than its [budget](../guides/budgets.md) has left. Raise the budget's limits and retry the task.",
    ),
    "cancelled": ("no", "The function stopped because the task was cancelled. No action is needed."),
    "change_lost": (
        "no",
        "A replay lacks a change to a [watched value](replay.md#watched-values), a graph's context or a framework's session. The "
        "message has the remedy.",
    ),
    "child_failed": ("no", "A task in the graph failed. `cause` identifies it. Fix that task's problem, then retry the graph."),
    "clone_has_steps": (
        "no",
        "A speculative copy of a slow task was stopped when it reached a step. No action is needed, because the original "
        "attempt continues.",
    ),
    "conflict": (
        "no",
        "The task lost a [conflict](../guides/conflicts.md) whose policy cancels the loser. Submit it again if it is still "
        "needed.",
    ),
    "data_not_readable": (
        "no",
        "The agent could not read the task's data. The message gives the reason. Submit the task with corrected data.",
    ),
    "deadline_exceeded": ("no", "The task exceeded its `queue_ms`, `total_ms` or `deadline`. Allow more time, or add agents."),
    "dependency_failed": ("no", "A task that this task depends on did not complete. Fix that task's problem, then retry."),
    "error_not_recorded": (
        "no",
        "In a replay, the function has read an attribute of a step's error that was not stored, or the error or an unfinished "
        "stream was too large. Catch the error inside the step, return the values that you need, and retry the task from that "
        "step.",
    ),
    "input_changed": (
        "no",
        "An object or a captured value differs from the step's record. If the result does not depend on it, add `match=None` to "
        "the call and retry the task. Otherwise retry the task from that step.",
    ),
    "input_timeout": (
        "no",
        "Nobody answered the task's [question](../guides/approvals.md) in time. Retry the task to ask again.",
    ),
    "lease_lost": (
        "yes",
        "The agent lost its lease while the function was running. If this happens often, check the agent's network and look "
        "for code that blocks it.",
    ),
    "lock_interrupted": (
        "no",
        "The task lost a [lock](../guides/locks.md) between two steps inside the lock's block. Retry it from the first step of "
        "the block. To prevent this, read and write the protected data in one step.",
    ),
    "gang_incomplete": (
        "no",
        "Another member of the task's gang ended before the gang could start. Retry the graph, or each member outside a graph.",
    ),
    "invalid_data": ("no", "The task's data lacks the message that `chat_turn` needs. Submit the task with `submit_chat`."),
    "invalid_option": (
        "no",
        "`chat_turn` was called with options that it cannot use. Correct the call as the message describes.",
    ),
    "no_bids": (
        "no",
        "No agent [bid](../guides/negotiation.md) for the task, and `otherwise` is `fail`. Start an agent that bids, or "
        "change `otherwise`.",
    ),
    "no_session": (
        "no",
        "The function used `ctx.session`, but the task is not a [turn](../guides/conversations.md), or is a fork that made a new "
        "read. Submit it with `session=`.",
    ),
    "not_awaited": (
        "no",
        "The function called a step, sleep, child task or question without `await`. Add `await` to the call that the message "
        "names.",
    ),
    "memory_full": (
        "yes",
        "The attempt waited for [memory](../operations/capacity.md#memory) for more children for "
        "five minutes. Raise `memory_bytes`, or add fewer children at a time.",
    ),
    "blocking_write": (
        "no",
        "An async function has written a key that it had read with the synchronous `Client`, which blocks the agent. Use "
        "`AsyncClient`, or make the step a plain function. Await a thread pool that writes such a key, instead of "
        "blocking on it.",
    ),
    "process_died": (
        "yes",
        "The process that ran the function exited or was killed. Check the agent's standard error and the system log.",
    ),
    "question_in_effect": (
        "no",
        "An effect without `verify` waited in the middle of its function, or asked a question in a loop. Ask before the effect, "
        "or pass `verify`. Then retry the task.",
    ),
    "replay_diverged": (
        "no",
        "The function took a different path than its [journal](../guides/replay.md) records. Restore the earlier code, or retry "
        "the task from the step that was not reached. Base decisions only on the task's data and the results of steps.",
    ),
    "session_changed": (
        "no",
        "A fork needs items that its turn read without a copy, and they have been edited or deleted since. Submit a new turn.",
    ),
    "session_in_checkpoint": (
        "no",
        "The turn saved a checkpoint after it had changed its session. Change the session after the last checkpoint.",
    ),
    "session_in_step": (
        "no",
        "The turn changed its session inside a step, a graph's node or a thread without the task's context. Return the value, "
        "and make the change in the task function.",
    ),
    "session_too_large": ("no", "The turn appended more than 1,000 items, or a value over 64 MiB. Combine or split the items."),
    "claim_lost": (
        "no",
        "The task [lost a protected claim](../guides/conflicts.md#after-a-lost-claim), and another task has used it. Submit it "
        "again, or retry it from the step that reads the resource.",
    ),
    "stale_read": (
        "depends on the conflict policy",
        "A key that the result depends on changed while the task was running. Run the task again with the new value. If it has "
        "[updated a key](../guides/conflicts.md#updating-a-key), a retry repeats that update. If changed "
        "keys have [discarded an answer](../guides/approvals.md#when-the-data-changes) three times, pass `match` to the question "
        "first.",
    ),
    "step_ambiguous": (
        "no",
        "A replay could swap the results of [identical calls](replay.md#identical-calls). Pass `key`, and retry the task from "
        "the first of those calls.",
    ),
    "step_changed": (
        "no",
        "A call does not match its [recorded step](../guides/replay.md), because its kind or its arguments changed. If the "
        "arguments differ harmlessly, add `match=None` to the call and retry the task. Otherwise restore the earlier call, or "
        "retry the task from that step.",
    ),
    "step_changes_input": (
        "no",
        "A replay lacks a [change that a step made to its input](replay.md#changes-to-inputs). Return the new value from the "
        "step, and retry the task from that step. If the change does not matter, add `match=None` to the call and retry.",
    ),
    "step_failed": (
        "no",
        "A failed step cannot run again, because its error has caused a cleanup. Pass `retry` to that step. Then retry the task, "
        "from the first step that the cleanup has undone if there is one.",
    ),
    "step_not_recorded": (
        "yes",
        "The cluster accepted a step's record, but the journal does not show it. Check that no proxy caches responses.",
    ),
    "steps_unsupported": (
        "yes",
        "A step could not be recorded, because the task was deleted or a proxy does not forward the route. Check the proxy.",
    ),
    "step_not_stored": (
        "no",
        "A step's large result was still waiting for room three seconds before the attempt's timeout. Its cost is charged. Raise "
        "`max_blob_bytes` or free the disk, and retry the task.",
    ),
    "stream_incomplete": (
        "no",
        "A replay has read past the point at which an earlier attempt closed a model's stream. Retry the task from that step.",
    ),
    "timeout": ("yes", "The attempt took longer than `run_ms`. Raise `run_ms` if the task needs more time."),
    "timeout_not_durable": (
        "no",
        "An asyncio timeout or a step's `timeout` encloses a wait, and would start again after it. Use "
        "[`ctx.timeout`](../guides/waiting.md#time-limits), and retry the task.",
    ),
    "history_incomplete": (
        "no",
        "A test replays a history with a [long `ctx.gather`](../guides/waiting.md#long-lists), whose results no history has.",
    ),
    "items_failed": ("no", "Only the step of a long `ctx.gather` has this code. The function gets its children's own errors."),
    "result_deleted": (
        "no",
        "Retention has deleted children of a [long `ctx.gather`](../guides/waiting.md#long-lists). Retry the task from that "
        "step.",
    ),
    "results_too_large": (
        "no",
        "The results of the task's children or dependencies do not fit into its agent's memory. They are kept, so retry the task "
        "on an agent with more memory.",
    ),
    "too_many_steps": (
        "no",
        "The task has reached 10,000 steps or 64 MiB of step records, or a `ctx.gather` would pass a limit. [Discard old "
        "steps](../guides/waiting.md#loops-without-end), or move work into child tasks.",
    ),
    "unknown_quota": (
        "no",
        "A [quota](../guides/budgets.md) that the task needs was deleted. Create it again, then retry the task.",
    ),
    "unknown_task_type": (
        "yes",
        "The agent that received the task has no function for its type. Register one with `@agent.task`.",
    ),
}
"""For each code in a task's `error`: whether the task is retried automatically, and the cause and the remedy."""
WARNINGS_INTRODUCTION: Final = (
    "A task's `warnings` describe problems that did not stop the task. Each warning has a `code` and a `message`. In a "
    "[lenient replay](replay.md#lenient-replay), replay errors are reported as warnings too. Codes marked “With "
    "`fail_on_warnings`” become the task's error if that option is on."
)
WARNINGS: Final = {
    "change_lost": (
        "A variable, a session or a graph's thread lacks an earlier change, or will lack it in a replay. The message has the "
        "remedy. With `fail_on_warnings`, this fails the task, except for context variables and module variables."
    ),
    "checkpoint_kept": (
        "The task was retried, forked or rolled back, but kept its checkpoint, because `forget_steps` has deleted its earlier "
        "steps. Check that the checkpoint still applies."
    ),
    "cleanup_skipped": (
        "The task was cancelled during an incompatible deploy, and its cleanup code may not have run. Check whether its steps "
        "need to be undone."
    ),
    "write_kept": (
        "On nodes of release 0.8.0, the task ran again after a stale read, but had already written a key. Check whether an "
        "update was lost or repeated."
    ),
    "claim_lost": (
        "The task resumed after another task had used one of its claims, and may have overwritten that work. It had opted out of "
        "[protection](../guides/conflicts.md#protecting-claims), or was retried or forked from a step."
    ),
    "key_busy": "The task keeps running again, because a key that it reads changes often. Read it later, or accept old values.",
    "answer_too_late": "An answer arrived after the time limit, and was not used. `deadline=` rejects such answers.",
    "answer_without_id": "A node of release 0.8.0 has accepted an answer that did not name its question. Check the answers.",
    "order_changed": "A semaphore has changed the order of outcomes in a replay. If that matters, acquire it inside the step.",
    "signals_unread": "The task completed with signals in its queue. Call `ctx.close_signal` before it returns.",
    "tool_not_called": (
        "A TypeScript task completed with a tool call that neither ran nor was put to a person. Pass `toolApproval` to "
        "`durableTools`, unless the next turn handles the approval."
    ),
    "cost_not_bounded": (
        "A model call has cost more than it reserved, or runs in the background. Its true cost is charged, and can overdraw the "
        "budget. The guide to budgets lists these cases."
    ),
    "model_call_not_recorded": (
        "A model request was sent outside every step, so a replay sends it again. Call `record_model_calls`. If the request "
        "cannot be recorded, put it in a step with an estimate."
    ),
    "usage_unknown": "A provider has reported usage that has no known price. Upgrade genai-prices, or use `ctx.add_cost`.",
    "cost_repeated": (
        "A replay counted `ctx.add_cost` again, because the function had awaited I/O or a timer outside a step. Or the call was "
        "offset against a step's model request with another amount. Move the paid call and `add_cost` into the same step."
    ),
    "effects_may_repeat": (
        "A cluster at machine version 14 has stopped tracking the effects of a dropped child. Check whether an effect has "
        "happened twice."
    ),
    "error_not_recorded": (
        "The function handled an error that could not be stored in full, so a replay fails if it needs the missing part. Catch "
        "the error inside the step, and return the values that you need. With `fail_on_warnings`, this fails the task."
    ),
    "hold_released": (
        "To resolve a deadlock, the task released its claims, its concurrency key or a lock while it waited. Another task may "
        "have changed the protected data."
    ),
    "input_changed": (
        "A model call got its recorded response although its system prompt or settings have changed, or an input could not be "
        "compared after the task got new data. If that matters, retry the task from that step. With `fail_on_warnings`, this "
        "fails the task."
    ),
    "python_unsupported": (
        "The SDK cannot see what the function is waiting for on this Python, so an asyncio timeout may not expire. Upgrade "
        "taskquorum, or run the agent on a supported Python."
    ),
    "replay_differs": (
        "With `check_replay`, a test replay of the finished run behaved differently. Correct the line that the message names. "
        "With `fail_on_warnings`, this fails the task."
    ),
    "history_reduced": (
        "The provider has refused the history of a [chat turn](chat.md#a-refused-history), which was then sent again in a "
        "reduced form."
    ),
    "reply_failed": (
        "The reply of a [chat turn](../guides/chat.md#when-a-reply-ends-early) has ended with an error or an exhausted budget. "
        "The task's log has the traceback."
    ),
    "session_not_changed": "The task is a fork of a turn, so its changes to the session were dropped.",
    "step_ambiguous": (
        "Identical calls have no fixed order, or lie on both sides of a checkpoint. A replay fails if it could swap their "
        "results. Pass `key`. With `fail_on_warnings`, this fails the task."
    ),
    "step_changes_input": (
        "A step's [change to its input](replay.md#changes-to-inputs) could not be stored. A replay that lacks the change fails, "
        "unless the change is to a client or a context variable. Return the new value. With `fail_on_warnings`, this fails the "
        "task."
    ),
    "client_wait_in_task": (
        "The task has waited for another task with a client, which keeps its slot and can block both. Use `ctx.call` instead."
    ),
    "result_waits_for_room": (
        "A step's large result cannot be stored because of `max_blob_bytes` or a full disk. The attempt keeps the result and "
        "waits. Delete blobs or raise the limit."
    ),
    "step_in_other_thread": (
        "A plain step with `timeout=` ran in another thread than its plain caller, and so outside that caller's database "
        "transaction. Give the timeout to the library that the step calls."
    ),
    "value_changed": (
        "A stored value has lost the name of a time zone, or the fields of a subclass. Store times in UTC, and name subclasses "
        "in `returns=`. In TypeScript, a `Map` or `Set` in the task's result was stored as an object or an array."
    ),
    "timeout_not_durable": (
        "The task was suspended while another branch was waiting for I/O or a timer inside an asyncio timeout. That timeout "
        "starts again after the wait. Put the work in a step."
    ),
    "work_interrupted": (
        "The task was suspended while a branch was waiting for I/O or a thread outside a step. That work runs again after the "
        "wait. Put it in a step."
    ),
}


def _raised(source: ast.Module) -> Iterator[tuple[int, str]]:
    """Yields the status and the code of each problem that a module creates."""
    variables = {name: [value] for name, value in vars(protocol).items() if isinstance(value, str)}
    for node in ast.walk(source):
        if isinstance(node, ast.Assign) and isinstance(node.value, ast.IfExp) and isinstance(node.targets[0], ast.Name):
            variables[node.targets[0].id] = [
                str(one.value) for one in (node.value.body, node.value.orelse) if isinstance(one, ast.Constant)
            ]
    for call in ast.walk(source):
        if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Name):
            continue
        if call.func.id == "Fault" and isinstance(call.args[0], ast.Constant):
            yield errors.InvalidError.status, str(call.args[0].value)
        if (kind := KINDS.get(call.func.id)) is None:
            continue
        given = {item.arg: item.value for item in call.keywords}
        status, code = given.get("status", ast.Constant(kind.status)), given.get("code", ast.Constant(kind.code))
        if isinstance(status, ast.Constant) and isinstance(code, ast.Constant):
            yield int(str(status.value)), str(code.value)
        elif isinstance(status, ast.Constant) and isinstance(code, ast.Name):
            yield from ((kind.status, one) for one in variables.get(code.id, ()))


def _codes() -> dict[int, set[str]]:
    """Returns all error codes in the sources, grouped by HTTP status."""
    found: dict[int, set[str]] = {}
    for path in (ROOT / "pysrc").rglob("*.py"):
        for status, code in _raised(ast.parse(path.read_text(encoding="utf-8"))):
            found.setdefault(status, set()).add(code)
    for status, code in re.findall(r'\((\d{3}), "(\w+)"', (ROOT / "cython_ext" / "_http.pyx").read_text(encoding="utf-8")):
        found.setdefault(int(status), set()).add(code)
    return found


_FAILS_TASK: Final = re.compile(r'(?:failure\(|\.refuse\(|\.doubt\(|TaskFailed\((?=\s*f?"[^"]+",))\s*f?"([a-z{][^"]*)"')
_REPORTS_LOSS: Final = re.compile(r'(?:\.loss\(|\.loss, \*names\)\(|report_loss\([\w.]+,)\s*"(\w+)"')


def _codes_of_tasks() -> set[str]:
    """Returns the error codes with which the state machine or an agent can fail a task."""
    found: set[str] = set()
    for path in (ROOT / "rust" / "machine" / "src").rglob("*.rs"):
        source = path.read_text(encoding="utf-8")
        constants = dict(re.findall(r'const (\w+): &str = "(\w+)"', source))
        for literal, constant in re.findall(r'(?:TaskError \{ code: |[ (]error\()(?:"(\w+)"|([A-Z_]+)\b)', source):
            found.add(literal or constants[constant])
    found.add("memory_full")  # The server reports this failure for an attempt (backlog/room.py).
    for folder in ("agent", "integrations/chat"):
        for path in (ROOT / "pysrc" / "taskquorum" / folder).rglob("*.py"):
            found.update(_FAILS_TASK.findall(path.read_text(encoding="utf-8")))
    for path in (ROOT / "pysrc" / "taskquorum").rglob("*.py"):
        found.update(_REPORTS_LOSS.findall(path.read_text(encoding="utf-8")))
    return {re.sub(r"{.*}", "*", code) for code in found}


def _same(found: set[str], explained: Mapping[str, object]) -> None:
    assert found == set(explained), f"add or remove these codes in {__file__}: {sorted(found ^ set(explained))}"


def _retry(status: int, code: str) -> str:
    return RETRY.get(code) or ("yes" if errors.problem_error(status, {"code": code}).retryable else "no")


def _section(status: int, codes: set[str]) -> Iterator[str]:
    title, meaning = STATUSES[status]
    kind = type(errors.problem_error(status, {}))
    name = f" The Python client raises `{kind.__name__}`."
    yield f"\n## {status} {title}\n\n{wrapped(meaning + name)}\n"
    yield table(("Code", "Meaning", "Retry"), [(f"`{code}`", MEANINGS[code], _retry(status, code)) for code in sorted(codes)])


def page() -> str:
    found = _codes()
    _same(set().union(*found.values()), MEANINGS)
    _same(_codes_of_tasks(), TASK_ERRORS)
    links = (f"[{status}](#{status}-{STATUSES[status][0].lower().replace(' ', '-')})" for status in sorted(found))
    parts = [INTRODUCTION.format(index=wrapped(" · ".join(links))).rstrip("\n")]
    for status in sorted(found):
        parts += _section(status, found[status])
    parts.append("\n## Task errors\n")
    parts.append(wrapped(TASK_ERRORS_INTRODUCTION))
    rows = [(f"`{code}`", meaning, again) for code, (again, meaning) in sorted(TASK_ERRORS.items())]
    parts.append("\n" + table(("Code", "Meaning", "Retried automatically"), rows))
    parts.append("\n## Task warnings\n")
    parts.append(wrapped(WARNINGS_INTRODUCTION))
    parts.append("\n" + table(("Code", "Meaning"), [(f"`{code}`", meaning) for code, meaning in sorted(WARNINGS.items())]))
    return "\n".join(parts) + "\n"
