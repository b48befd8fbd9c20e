"""Makes docs/errors.md: see `generated.py`.

Codes and statuses are those that the sources raise; MEANINGS and OF_TASKS have a line for each, and one too many or too few is an
error.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from generated import table, wrapped

from taskquorum import errors

ROOT: Final = Path(__file__).resolve().parents[1]
KINDS: Final = {
    name: kind for name, kind in vars(errors).items() if isinstance(kind, type) and issubclass(kind, errors.ProblemError)
}

INTRODUCTION: Final = """# Error codes

A refused request is answered with a problem document (RFC 9457). In Python it raises a `ProblemError`, or the subclass that its
section names.

```json
{{"type": "about:blank", "title": "Not valid", "status": 422,
 "detail": "unknown field 'priorty'", "code": "unknown_field", "field": "/priorty"}}
```

`code` is stable, `detail` is text for people, `field` is a JSON pointer into the body, or the name of a parameter or header. An
array of tasks is answered with 202: each refused item has such a document as its `error`.

The column *repeat* says whether the same request may succeed later. 429, 503 and 507 come with `Retry-After`, and `Client`
repeats them by itself until its `timeout_s` is over.

{index}

Why a *task* failed is in its own `error.code`: [errors of tasks](#errors-of-tasks).
"""
STATUSES: Final = {
    400: ("Bad request", "The request is not HTTP or its body is not JSON."),
    401: ("Unauthorized", "There is no valid token: [access](access.md)."),
    403: ("Forbidden", "The token is valid and does not allow this: [access](access.md)."),
    404: ("Not found", "It does not exist, belongs to another tenant, or was deleted by retention."),
    405: ("Method not allowed", "The path has no such method; `Allow` names those that it has."),
    408: ("Request timeout", "The request arrived too slowly."),
    409: ("Conflict", "The task, lock, agent or node is in a state that does not allow the request. Read it again, then decide."),
    410: ("Gone", "The history that was asked for has been deleted."),
    412: ("Precondition failed", "A conditional write found another revision; `current` says which."),
    413: ("Content too large", "A part of the request exceeds a [limit](tasks.md#limits)."),
    415: ("Unsupported media type", "The body has another format than JSON."),
    416: ("Range not satisfiable", "The part of a blob that was asked for does not exist."),
    422: ("Not valid", "The body is JSON and its content is wrong: `field` says where."),
    429: ("Too many requests", "A limit is reached for the moment, and nothing was done."),
    431: ("Header fields too large", "The request's headers are too large or too many."),
    500: ("Internal error", "A fault in taskquorum: the node's log has the details."),
    503: ("Unavailable", "This node cannot serve the request at the moment. Nothing was done, but for `outcome_unknown`."),
    505: ("HTTP version not supported", "The API speaks HTTP/1.1."),
    507: ("Disk nearly full", "New work is refused while running tasks can still end."),
}
"""By HTTP status: a heading, and what all of its codes have in common."""
MEANINGS: Final = {
    "agent_id_in_use": "Another process works under this agent id, and its lease has not expired",
    "blob_lost": "No node has the [blob](blob-storage.md) any more: upload it again",
    "blob_mismatch": "The parts of an upload have another SHA-256 than was announced",
    "blob_unavailable": "A disk, the bucket or the other nodes did not take or give the blob's bytes",
    "body_too_large": "The body, or one task of a batch, exceeds the limit",
    "budget_exhausted": "The budget has less left than the request reserves",
    "busy": "The node has as many requests or commands in progress as it can hold",
    "compacted": "The revision or log entry has been deleted by retention; `oldest` can still be read",
    "conflict": "The [conflict policy](conflicts.md) refuses it: the deadline cannot be met, or a key changed after it was read",
    "cost_estimate_needed": "The budget counts a unit that `cost_estimate` does not name",
    "cost_too_high": "The tasks of a graph cost more than the limit",
    "cycle": "Dependencies form a cycle; `cycle` names its tasks",
    "deadline_missed": "With `strict`: the graph would end after its deadline",
    "deadlock": "The owners of [locks](locks.md) would wait for each other; `circle` names them",
    "disk_full": "Less than 5 % of the disk is free; another node may accept it",
    "duplicate_id": "Two tasks of a graph have the same id",
    "duplicate_name": "Two tasks of a graph have the same name",
    "empty": "The body has no task, or nothing is left to do",
    "exists": "The id belongs to an object with other content",
    "fenced": "The node's state is damaged or differs from the others', and is being replaced: use another node",
    "forgotten": "Retention has deleted a task that the retried graph needs: submit the graph again",
    "graph_too_large": "The graph has too many tasks or levels; `limit` and `max` say which",
    "headers_too_large": "The header block is too large",
    "headers_too_many": "The request has too many headers",
    "http_version": "The request names another version",
    "idempotency_mismatch": "The idempotency key was used with other bytes: repeat a request as it was first sent",
    "internal": "The request failed in the node",
    "internal_invariant": "The command would have broken a rule of the replicated state and was not applied",
    "invalid": "A value is out of bounds or does not fit the others",
    "invalid_token": "The token is unknown, expired or revoked, or the JWT is not accepted",
    "key_too_large": "The name of a key exceeds 1,024 bytes",
    "lagging": "`/readyz`: the node is more than a second behind",
    "limit_exceeded": "The cluster has as many objects of this kind as it may have: locks, leases, budgets and so on",
    "lock_held": "The lock was not free in time; `holder` says who has it",
    "malformed": "The query string cannot be decoded",
    "malformed_json": "The body is missing or not JSON",
    "malformed_request": "The request is not valid HTTP/1.1",
    "member_alive": "Only a node that is down can be replaced",
    "method_not_allowed": "The path has other methods",
    "missing_argument": "The template needs this argument",
    "missing_field": "The field is required",
    "missing_scope": "The token lacks a scope; `scopes` names those of which one is needed",
    "negotiation_over": "The task has been awarded, or has had all its rounds of bids",
    "no_agent": "With `strict`: no running agent can take the task",
    "no_answer": "The scheduler did not answer in time",
    "no_backup": "The backup could not start, for example because two are being made",
    "no_leader": "No leader has answered for 1 s: an election, or no majority. Writes that already wait keep their 10 s",
    "no_result": "The task has not completed: `task_status` says where it is",
    "no_snapshot": "No snapshot could be taken",
    "no_such_call": "The API has no such path",
    "no_verification": "No node has verified its state in time",
    "not_found": "There is no such task, agent, key, lock, document or node",
    "not_transferred": "No other node took over leadership",
    "nul_character": "A name or the path has the character U+0000",
    "number_out_of_range": "An integer has more than 64 bits, or a number exceeds 1.7 × 10³⁰⁸: send it as text",
    "outcome_unknown": "The change may or may not take effect: repeat it with the same task id or idempotency key",
    "payload_too_large": "Task data, a result, a checkpoint, a value or an answer exceeds its limit",
    "plan_expected": "The result of a planning task must be a [graph](graphs.md)",
    "precondition_failed": "The object was changed, created or deleted meanwhile",
    "rate_limited": "The token exceeds its `requests_per_s`",
    "request_timeout": "The connection is closed: send the request again",
    "settled": "The conflict is resolved already",
    "skip_not_allowed": "The node was not started with `--allow-skip-time`",
    "stale_agent": "The agent has registered again: this process has been replaced",
    "stale_epoch": "Another attempt holds the task, or it has ended: this attempt's reports are refused",
    "stale_read": "The request rests on a state that has changed",
    "stale_token": "The lock expired or has another holder",
    "starting": "The node leads, and its scheduler is still loading",
    "stopped": "The node has stopped: its log says why",
    "stopping": "The node is shutting down",
    "tenant_limit": "The tenant has as many live tasks or bytes as it may have",
    "too_deep": "The JSON has more than 64 levels",
    "too_many_connections": "The node, or this address at it, has too many connections",
    "too_many_dependencies": "The graph has more than 100,000 dependencies",
    "too_many_items": "A batch has at most 1,000 items",
    "too_many_live_tasks": "The cluster has as many unfinished tasks as it may have",
    "too_many_parameters": "The query string has too many parameters",
    "too_many_registrations": "The agent id registers too often: two processes probably use it",
    "range_not_satisfiable": "The `Range` begins behind the blob's end",
    "too_many_steps": "The task has 10,000 [steps](steps.md), or 64 MiB of them",
    "transaction_conflict": "Raised by the client: what a transaction read changed in each of its runs",
    "transaction_too_large": "The transaction reads or compares too many bytes",
    "two_producers": "Two tasks produce the same artefact",
    "unauthorized": "The request has no token",
    "unexpected_body": "The call takes no body",
    "unknown_agent": "The agent is not registered, or retention has deleted it: register again",
    "unknown_argument": "The template has no such parameter",
    "unknown_blob": "The tenant has no such [blob](blobs.md), or its upload is not finished",
    "unknown_budget": "The budget does not exist",
    "unknown_dependency": "The task or name that is depended on does not exist",
    "unknown_field": "The field does not exist: look for a typing error",
    "unknown_parameter": "The query string or template names a parameter that does not exist",
    "unknown_quota": "The quota does not exist",
    "unknown_template": "The template does not exist",
    "unreachable_input": "No task produces an artefact that is consumed",
    "unsupported_content_encoding": "The body is compressed",
    "unsupported_media_type": "`Content-Type` is not the one that the call takes",
    "upgrade_with_body": "An upgrade of the connection was offered together with a body",
    "would_lose_quorum": "Without this node the others would have no majority",
    "writes_stopped": "No majority of nodes agrees on the state, so writes are refused",
    "wrong_state": "The task's status does not allow it; `task_status` says what it is",
    "wrong_tenant": "The token belongs to another tenant, or to one, and this concerns all",
}  # fmt: skip
REPEAT: Final = {
    **dict.fromkeys(("agent_id_in_use", "lock_held", "no_result", "not_transferred", "transaction_conflict"), "later"),
    "outcome_unknown": "yes, with the same id",
    "request_timeout": "yes",
}
"""Where the exception's `retryable` does not say all."""
OF_TASKS: Final = {
    "*_not_json": ("no", "The function returned or saved a value that JSON cannot hold; `*` is `result`, `checkpoint` or `step`"),
    "*_too_large": ("no", "The value exceeds 64 MiB; a checkpoint or a plan 1 MiB"),
    "*_wrong_type": ("no", "The value does not fit its [annotation](types.md); `*` is `data`, `result` or `step`"),
    "budget_exhausted": ("no", "The [budget](budgets.md) has less left than the task needs"),
    "cancelled": ("no", "The function stopped after a cancel"),
    "clone_has_steps": ("no", "A second, speculative attempt reached a [step](steps.md): the first goes on alone"),
    "data_not_readable": ("no", "The agent's Python cannot read the task's data"),
    "child_failed": ("no", "A task of the graph failed; `cause` names it"),
    "conflict": ("no", "The task lost a [conflict](conflicts.md) whose policy cancels the loser"),
    "deadline_exceeded": ("no", "`queue_ms`, `total_ms` or `deadline` is over"),
    "dependency_failed": ("no", "A task that it depends on did not complete"),
    "input_timeout": ("no", "Nobody answered its [question](people.md) in time"),
    "lease_lost": ("yes", "The agent lost its lease while the function ran"),
    "no_bids": ("no", "No agent [bid](negotiation.md) for it, and `otherwise` is `fail`"),
    "process_died": ("yes", "The function's own process crashed or was killed"),
    "stale_read": ("by policy", "A key that the result rests on changed"),
    "step_changed": ("no", "An earlier attempt used the name of this [step](steps.md) for a sleep, a child or an effect"),
    "steps_unsupported": ("yes", "A node of an earlier release was asked to record a step"),
    "timeout": ("yes", "The attempt took longer than `run_ms`"),
    "too_many_steps": ("no", "It has 10,000 steps, or 64 MiB of them: [forget some](waiting.md#loops-without-end)"),
    "unknown_quota": ("no", "The [quota](budgets.md) was deleted"),
    "unknown_task_type": ("yes", "The agent that got it has no function for its type"),
}
"""Of a task's `error`: whether it is tried again, and what happened."""


def _raised(source: ast.Module) -> Iterator[tuple[int, str]]:
    """(status, code) of each problem that a module makes."""
    variables: dict[str, list[str]] = {}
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
    """All codes by status."""
    found: dict[int, set[str]] = {}
    for path in (ROOT / "pysrc").rglob("*.py"):
        for status, code in _raised(ast.parse(path.read_text(encoding="utf-8"))):
            found.setdefault(status, set()).add(code)
    for status, code in re.findall(r'\((\d{3}), "(\w+)"', (ROOT / "cython_ext" / "_http.pyx").read_text(encoding="utf-8")):
        found.setdefault(int(status), set()).add(code)
    return found


def _codes_of_tasks() -> set[str]:
    """Codes with which the replicated state, or an agent by itself, ends a task."""
    found: set[str] = set()
    for path in (ROOT / "rust" / "machine" / "src").rglob("*.rs"):
        found.update(re.findall(r'(?:TaskError \{ code: |[ (]error\()"(\w+)"', path.read_text(encoding="utf-8")))
    for path in (ROOT / "pysrc" / "taskquorum" / "agent").rglob("*.py"):
        found.update(
            re.findall(r'(?:failure\(|TaskFailed\((?=f?"[^"]+", ))\s*f?"([a-z{][^"]*)"', path.read_text(encoding="utf-8"))
        )
    return {re.sub(r"{.*}", "*", code) for code in found}


def _same(found: set[str], explained: Mapping[str, object]) -> None:
    assert found == set(explained), f"codes without a meaning, or the reverse: {sorted(found ^ set(explained))}"


def _repeat(status: int, code: str) -> str:
    return REPEAT.get(code) or ("yes" if errors.problem_error(status, {"code": code}).retryable else "no")


def _section(status: int, codes: set[str]) -> Iterator[str]:
    title, meaning = STATUSES[status]
    kind = type(errors.problem_error(status, {}))
    name = "" if kind is errors.ProblemError else f" In Python: `{kind.__name__}`."
    yield f"\n## {status} {title}\n\n{wrapped(meaning + name)}\n"
    yield table(("code", "meaning", "repeat"), [(f"`{code}`", MEANINGS[code], _repeat(status, code)) for code in sorted(codes)])


def page() -> str:
    """The page's text."""
    found = _codes()
    _same(set().union(*found.values()), MEANINGS)
    _same(_codes_of_tasks(), OF_TASKS)
    links = (f"[{status}](#{status}-{STATUSES[status][0].lower().replace(' ', '-')})" for status in sorted(found))
    parts = [INTRODUCTION.format(index=wrapped(" · ".join(links))).rstrip("\n")]
    for status in sorted(found):
        parts += _section(status, found[status])
    parts.append("\n## Errors of tasks\n")
    parts.append(
        wrapped(
            "The `error` of a failed task has `code`, `message` and `retryable`. A function sets its own code with "
            "`raise TaskFailed(code)`; any other exception has the name of its class, and is [tried again](tasks.md#retries). "
            "These come from taskquorum:"
        )
    )
    rows = [(f"`{code}`", meaning, again) for code, (again, meaning) in sorted(OF_TASKS.items())]
    parts.append("\n" + table(("code", "meaning", "tried again"), rows))
    return "\n".join(parts) + "\n"
