"""What `explain` answers: the replicated state's part and the policy's part put together, and put into words.

Pure: from two documents to one. The policy's part is missing where no leader answers, and where a task has ended.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from taskquorum.common.protocol import BASIS_POINTS, SCORE_TERMS

Document = Mapping[str, Any]


def explanation(known: Document, found: Document | None, revision: int, now: datetime) -> dict[str, Any]:
    """The answer. `known` is `Native.task_placement`'s, `found` is `scheduling.explain`'s with times from `now` on."""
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
        "revision": revision,
    }
    shown["why"] = _why(shown, found.get("state"), known["fetched_ahead_by"])
    if known.get("failure"):
        shown["why"] += f": {known['failure']}"
    if shown["decision"] is not None and not shown["decision"]["terms"]:
        shown["why"] += f"; {_directly(shown['agent_id'])}"
    shown["would_run"] = _would_run(shown)
    return shown


def _directly(agent_id: str) -> str:
    """How a task came to its agent that the log has handed over (`rust/machine/src/tasks/direct.rs`)."""
    return f"it went to {agent_id} without a decision: there was room, and no other agent suits such tasks better"


def _held_back(known: Document, found: Document) -> list[dict[str, Any]]:
    """What keeps a ready task from being assigned whatever the agents."""
    reasons = list(found.get("held_back", ()))
    if known["held_back"] is not None:
        reasons.insert(0, _waits_for(known["held_back"], known["id"]))
    pause = known["pause"]
    if pause is not None:
        reasons.insert(0, {"constraint": "pause", "name": pause["id"], "detail": f"the pause {pause['id']!r} holds it"})
    if known["waits_for"] is not None:
        reasons.insert(0, known["waits_for"])
    return reasons


def _waits_for(shared: Document, task_id: str) -> dict[str, Any]:
    """What the task shares with others and has not got."""
    kind, name, needs, has = shared["constraint"], shared["name"], shared.get("needs"), shared.get("has")
    if kind == "isolation":
        kept = f": {name} gets nothing new until it is" if name else ""
        detail = f"agents were lost while they ran it, so it runs alone next, and none is free{kept}"
    elif kind != "negotiation":
        detail = f"waits for {kind} {name}"
    elif name == task_id:
        detail = "agents are asked for bids"
    else:
        detail = f"it was awarded to {name}, which has no room yet"
    reason = {"constraint": kind, "name": name, "detail": detail}
    if needs is None:
        return reason
    detail = f"{reason['detail']}: {has:,} {shared['unit']} left, {needs:,} needed"
    return reason | {"needs": needs, "has": has, "detail": detail}


def _decision(known: Document) -> dict[str, Any] | None:
    """The last assignment's score terms, and the next best agent's. Without terms it needed no decision (`_directly`)."""
    stored = known["score_terms"]
    if known["agent_id"] is None:
        return None
    decision = {"agent_id": known["agent_id"], "terms": _terms(stored), "instead_of": None}
    if known["instead_of"] is not None:
        decision["instead_of"] = {"agent_id": known["instead_of"], "terms": _terms(stored[len(SCORE_TERMS) :])}
    return decision


def _terms(stored: list[int]) -> dict[str, float]:
    return {name: value / BASIS_POINTS for name, value in zip(SCORE_TERMS, stored, strict=False)}


def _why(shown: Document, state: str | None, at_hand: str | None) -> str:
    """One sentence on why the task is where it is."""
    status = shown["status"]
    if status == "blocked" and not shown["dependencies_open"]:
        return "what it waited for has ended, and it follows within moments: many waited for the same"
    if status == "blocked":
        names = ", ".join(f"{one['name'] or one['task_id']} ({one['status']})" for one in shown["dependencies"][:3])
        more = shown["dependencies_open"] - min(3, len(shown["dependencies"]))
        return f"it waits for {names}" + (f" and {more} more" if more > 0 else "")
    if status == "ready" and at_hand is not None:
        return f"{at_hand} has fetched it ahead, and begins it when an attempt ends there, unless another agent has room first"
    if status == "ready":
        return _why_ready(shown, state)
    holder = shown["agent_id"] or "an agent"
    return {
        "delayed": f"it waits until {shown['delayed_until']}",
        "waiting": "it waits for its tasks to end",
        "assigned": f"it was given to {holder}, which has not confirmed it yet",
        "running": f"{holder} runs it",
        "cancelling": f"{holder} was asked to stop it",
        "input_required": "it waits for an input",
        "parked": "it was parked, because agents were lost again and again while they ran it: `retry` makes it ready",
    }.get(status, f"it has {status}" if status in ("completed", "failed") else f"it was {status}")


def _why_ready(shown: Document, state: str | None) -> str:
    agents, queue = shown["agents"], shown["queue"]
    if state == "proposed":
        return "it is being assigned"
    if shown["held_back"]:
        return "it is held back: " + "; ".join(map(phrase, shown["held_back"]))
    if agents is None:
        return "it is ready; what the scheduler makes of it only the leader knows, and none answered"
    if agents["known"] == 0:
        return "there is no agent"
    if agents["feasible"] == 0:
        reasons = ", ".join(f"{one['agents']} × {phrase(one)}" for one in agents["blocked"])
        return f"none of {agents['known']} agents can take it now: {reasons}"
    before = (queue or {}).get("place", 1) - 1
    return f"{before} tasks of its tenant go first" if before else "it is next"


def _would_run(shown: Document) -> list[str]:
    """What would make a ready task start."""
    if shown["status"] != "ready" or shown["agents"] is None or shown["agents"]["feasible"]:
        return []
    if not shown["candidates"]:
        return ["an agent that registers"]
    nearest = shown["candidates"][0]
    return [f"{nearest['agent_id']}: {phrase(lack)}" for lack in nearest["lacks"]]


def phrase(one: Document) -> str:
    """A constraint in words, with what the agent has where it is told."""
    kind, name, needs = one["constraint"], one.get("name"), one.get("needs")
    has = f" (has {one['has']})" if one.get("has") is not None else ""
    texts = {
        "status": "not up" + (f" ({one['has']})" if one.get("has") else ""),
        "task_type": f"does not take {needs!r}",
        "label": f"label {name}={needs} is missing",
        "tenant": "works for another tenant",
        "capability": f"{name} below {needs}{has}",
        "resource": f"less than {needs} {name} in all{has}",
        "excluded": "excluded by the task",
        "devices": "no device has room for it",
        "busy": f"busy: {needs} {name} needed" + (f", {one['has']} free" if "has" in one else ""),
    }
    return texts.get(kind) or str(one["detail"])
