"""Builds the response of `explain` from the replicated state and the scheduler's findings, and phrases it for people.

The functions are pure. The scheduler's findings are missing if no leader responds, or if the task has finished.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from taskquorum.common.money import format_money
from taskquorum.common.protocol import BASIS_POINTS, SCORE_TERMS, VERSION_LABEL

Document = Mapping[str, Any]

_LOWER_SCORE_NOTE: Final = (
    "The chosen agent has the lower score, but it is clearly faster, is being tried to measure its speed, or ran the task "
    "before a wait."
)

_NO_SOURCE: Final = {
    "effect": "has recorded an effect",
    "question": "has asked a question",
    "signal": "has received or awaited a signal",
    "shared_state": "has used a key, a lock or a session, or has reached a budget's limit",
    "claims": "has claims or has asked for a lock",
    "tolerated_failure": "has gone on after a child or a step failed or was cancelled",
    "replaced_result": "has had the result of a step replaced",
    "changed_inputs": "has had its inputs changed while the work was under way",
    "cancelled": "has returned while it was being cancelled",
    "evicted": "has had its result evicted",
    "inputs_too_large": "has more than 16 MiB of results from its dependencies. Return large results as files or arrays",
    "result_too_large": "has added children with more than 1 MiB of results. Await them, and return their results",
}


def explanation(known: Document, found: Document | None, revision: int, now: datetime) -> dict[str, Any]:
    """Returns the response body.

    `known` comes from `Native.task_placement`, and its optional `pools` lists the problems of the pools that could run the task.
    Its optional `weights` are those of the score terms, and `incomplete_gang` is the constraint that holds back a descendant.
    `without_agent` is a descendant that no agent can run.
    `found` comes from `scheduling.explain`, and its times are relative to `now`.
    """
    found = found or {}

    def moment(ms: float | None) -> datetime | None:
        return None if ms is None else (now + timedelta(milliseconds=ms)).astimezone(UTC)

    shown = {
        "id": known["id"],
        "status": known["status"],
        "why": "",
        "would_run": [],
        "delayed_until": known["delayed_until"],
        "dependencies_open": known["dependencies_open"],
        "dependencies": known["dependencies"],
        "held_back": _held_back(known, found),
        "agent_id": known["agent_id"],
        "decision": _decision(known),
        "predicted": found.get("predicted"),
        "predicted_start": moment(found.get("starts_in_ms")),
        "predicted_end": moment(found.get("ends_in_ms")),
        "queue": found.get("queue"),
        "agents": found.get("agents"),
        "candidates": found.get("candidates"),
        "pool_problems": list(known.get("pools", ())),
        "revision": revision,
    }
    shown["why"] = _why(shown, found.get("state"), known["fetched_ahead_by"])
    if known.get("awaits_earlier_run"):
        shown["why"] = "it waits for an earlier run of its schedule to finish"
    if ahead := known.get("turn_ahead"):
        what = "its previous attempt to stop" if ahead == known["id"] else f"the earlier turn {ahead} of its session to finish"
        shown["why"] = f"it waits for {what}"
    awaited = [f"the signal {name!r}" for name in dict.fromkeys(known.get("awaited_signals", ()))]
    if awaited := ["an answer"] * known.get("awaits_answer", False) + awaited:
        shown["why"] = f"it waits for {' or '.join(awaited)}"
    if known.get("awaits_memory"):
        shown["why"] = "it waits until the nodes have memory for its child tasks. Let other tasks finish, or raise memory_bytes"
    if gang := known.get("incomplete_gang"):
        shown["why"] += f"; the gang {gang['name']!r} cannot start with only {gang['has']} of its {gang['needs']} tasks ready"
    if stuck := known.get("without_agent"):
        name = f"{stuck['name']!r} " if stuck["name"] else ""
        shown["why"] += f"; no running agent can run its descendant {name}{stuck['id']} of the type {stuck['task_type']!r}"
    if known["waits_for"] is not None and known["status"] != "ready":
        shown["why"] += f"; it {known['waits_for']['detail']}"
    if known.get("failure"):
        shown["why"] += f": {known['failure']}"
    if shown["decision"] is not None and not shown["decision"]["terms"]:
        shown["why"] += f"; {_directly(shown['agent_id'])}"
    if "reuse" in known:
        shown["reuse"] = known["reuse"]
        shown["why"] += _about_reuse(known)
    if known.get("handed_back") and known["status"] == "ready":
        shown["why"] = f"{shown['why'].removesuffix('.')}. It was handed back because {known['handed_back']}"
    for problem in shown["pool_problems"]:
        shown["why"] = f"{shown['why'].removesuffix('.')}. The pool {problem['pool']!r} cannot start agents: {problem['message']}"
    shown["why"] = known.get("hold", shown["why"])
    shown["would_run"] = _would_run(shown)
    return shown


def _about_reuse(known: Document) -> str:
    """Returns the end of the sentence about a task that has `reuse`."""
    reuse = known["reuse"]
    if reuse["reused_from"]:
        return f" with the result of the equal task {reuse['reused_from']}"
    if reuse["version"] and reuse["no_source"]:
        who = "it" if reuse["because_of"] == known["id"] else f"the task {reuse['because_of']}"
        return f"; equal tasks cannot reuse its result, because {who} {_NO_SOURCE[reuse['no_source']]}"
    if reuse["version"] and known["status"] == "completed":
        return "; equal tasks reuse its result" if reuse["is_source"] else "; its result has been evicted or replaced"
    return ""


def _directly(agent_id: str) -> str:
    """Describes an assignment that the state machine made without the scheduler (`rust/machine/src/tasks/direct.rs`)."""
    return f"it was assigned directly to {agent_id}, which had a free slot, and no other agent is better suited to such tasks"


def _held_back(known: Document, found: Document) -> list[dict[str, Any]]:
    """Returns the reasons why a ready task cannot be assigned to any agent."""
    reasons = list(found.get("held_back", ()))
    is_named_twice = known["waits_for"] is not None and (known["held_back"] or {}).get("constraint") == "claim"
    if (known["held_back"] or {}).get("constraint") == "reuse":
        equal = known["reuse"]["waits_for"]
        return [{"constraint": "reuse", "name": equal, "detail": f"waits for the result of the equal task {equal or ''}".strip()}]
    if known["held_back"] is not None and not is_named_twice:
        reasons.insert(0, _waits_for(known["held_back"], known["id"]))
    pause = known["pause"]
    if pause is not None:
        reasons.insert(0, {"constraint": "pause", "name": pause["id"], "detail": f"the pause {pause['id']!r} applies to it"})
    if known["waits_for"] is not None:
        reasons.insert(0, known["waits_for"])
    return reasons


def _waits_for(shared: Document, task_id: str) -> dict[str, Any]:
    """Describes the shared limit or resource that a task is waiting for."""
    kind = shared["constraint"]
    name = shared["name"]
    needs = shared.get("needs")
    has = shared.get("has")
    if kind == "isolation":
        kept = f"; {name} gets no new tasks until it is idle" if name else ""
        detail = f"it must run alone, because agents were lost while running it, and no agent is idle{kept}"
    elif kind == "stopping":
        attempt = "its previous attempt" if name == task_id else f"an attempt of task {name}"
        detail = f"{attempt} has a conflicting claim and is still stopping"
    elif kind == "tenant_bytes":
        detail = "the tenant's sessions exceed twice its max_bytes. Raise that limit, or delete a session"
    elif kind != "negotiation":
        detail = f"waits for {kind} {name}"
    elif name == task_id:
        detail = "agents are bidding for it"
    else:
        detail = f"it was awarded to {name}, which has no free slot yet"
    reason = {"constraint": kind, "name": name, "detail": detail}
    if needs is None:
        return reason
    if currency := shared.get("currency"):
        detail = f"{detail}: {format_money(shared['has'], currency)} left, {format_money(needs, currency)} needed"
    else:
        detail = f"{detail}: {has:,} {shared['unit']} left, {needs:,} needed"
    return reason | {"needs": needs, "has": has, "detail": detail}


def _decision(known: Document) -> dict[str, Any] | None:
    """Returns the score terms of the assigned agent and of the runner-up. A direct assignment has no terms."""
    stored = known["score_terms"]
    if known["agent_id"] is None:
        return None
    decision = {"agent_id": known["agent_id"], "terms": _terms(stored), "instead_of": None}
    if known["instead_of"] is not None:
        runner_up = stored[len(SCORE_TERMS) :]
        decision["instead_of"] = {"agent_id": known["instead_of"], "terms": _terms(runner_up)}
        weights = known.get("weights") or {}
        if _score(runner_up, weights) > _score(stored, weights):
            decision["note"] = _LOWER_SCORE_NOTE
    return decision


def _score(stored: list[int], weights: Mapping[str, int]) -> int:
    return sum(weights.get(name, 0) * value for name, value in zip(SCORE_TERMS, stored, strict=False))


def _terms(stored: list[int]) -> dict[str, float]:
    return {name: value / BASIS_POINTS for name, value in zip(SCORE_TERMS, stored, strict=False)}


def _why(shown: Document, state: str | None, at_hand: str | None) -> str:
    """Returns one sentence that explains the task's status."""
    status = shown["status"]
    if status == "blocked" and not shown["dependencies_open"]:
        return (
            "its dependencies have finished, and it will be unblocked shortly, together with many other tasks that waited "
            "for them"
        )
    if status == "blocked":
        names = ", ".join(f"{one['name'] or one['task_id']} ({one['status']})" for one in shown["dependencies"][:3])
        more = shown["dependencies_open"] - min(3, len(shown["dependencies"]))
        return f"it waits for {names}" + (f" and {more} more" if more > 0 else "")
    if status == "ready" and at_hand is not None:
        return f"{at_hand} has prefetched it and will start it when a slot is free, unless another agent becomes free first"
    if status == "ready":
        return _why_ready(shown, state)
    holder = shown["agent_id"] or "an agent"
    return {
        "delayed": f"it waits until {shown['delayed_until']}",
        "waiting": "it waits for its child tasks to finish",
        "assigned": f"it was assigned to {holder}, which has not started it yet",
        "running": f"it is running on {holder}",
        "cancelling": f"{holder} was asked to stop it",
        "input_required": "it waits for an answer or a signal",
        "parked": "it was parked, because agents were repeatedly lost while running it. Use `taskquorum retry` to run it again",
    }.get(status, f"it has {status}" if status in ("completed", "failed") else f"it was {status}")


def _why_ready(shown: Document, state: str | None) -> str:
    agents = shown["agents"]
    queue = shown["queue"]
    if state == "proposed":
        return "it is being assigned"
    if shown["held_back"]:
        return "it is held back: " + "; ".join(map(phrase, shown["held_back"]))
    if agents is None:
        return "it is ready to run. Only the leader knows why it has not been assigned, and no leader responded"
    if agents["known"] == 0:
        return "no agent is connected. Start an agent that handles this task type"
    if agents["feasible"] == 0:
        reasons = ", ".join(f"{one['agents']} × {phrase(one)}" for one in agents["blocked"])
        return f"none of {agents['known']} agents can take it now: {reasons}"
    before = (queue or {}).get("place", 1) - 1
    return (
        f"it is queued behind {before} other {'task' if before == 1 else 'tasks'} of its tenant"
        if before
        else "it is next in the queue"
    )


def _would_run(shown: Document) -> list[str]:
    """Lists what the closest agent lacks, for a ready task that no agent can take."""
    if shown["status"] != "ready" or shown["agents"] is None or shown["agents"]["feasible"]:
        return []
    if not shown["candidates"]:
        return ["start an agent for this task type"]
    nearest = shown["candidates"][0]
    return [f"{nearest['agent_id']}: {phrase(lack)}" for lack in nearest["lacks"]]


def phrase(one: Document) -> str:
    """Describes an unmet constraint, including the agent's actual value if that is known."""
    kind = one["constraint"]
    name = one.get("name")
    needs = one.get("needs")
    has = f" (has {one['has']})" if one.get("has") is not None else ""
    if (kind, name) == ("label", VERSION_LABEL):
        return f"its version cannot replay the task{has}" if str(needs).startswith("!") else f"its version is not {needs}{has}"
    texts = {
        "status": "not up" + (f" ({one['has']})" if one.get("has") else ""),
        "task_type": f"does not handle the task type {needs!r}",
        "label": f"label {name}={needs} is missing",
        "tenant": "works for another tenant",
        "capability": f"capability {name} is below {needs}{has}",
        "resource": f"total {name} is less than {needs}{has}",
        "excluded": "excluded by the task",
        "devices": "no device has enough free capacity",
        "busy": f"busy: {needs} {name} needed" + (f", {one['has']} free" if "has" in one else ""),
    }
    return texts.get(kind) or str(one["detail"])
