"""Routes for conflicts."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import LOOKS, OPERATES, READS
from taskquorum_server.features.conflicts import handlers, schema
from taskquorum_server.features.tasks.consequences import Consequences
from taskquorum_server.http import lists, query
from taskquorum_server.http.route_table import EVENTS, PAGE, RESUMES, queries, route

ROUTES: Final = (
    route(
        "list_conflicts", "GET", "/conflicts", handlers.listing, "List conflicts, newest first", "conflicts",
        {200: schema.ConflictList}, media=EVENTS, headers=RESUMES,
        query=queries(
            query.choice("kind", schema.CONFLICT_KINDS), query.uuid("task", "Return only conflicts that involve this task."),
            query.boolean(
                "open", "If true, return only conflicts in which a party is still waiting. If false, return only the others.",
            ),
            query.boolean("follow", "Stream conflicts as they are detected or resolved."), query.TENANT, *PAGE,
        ), permission=READS,
    ),
    route(
        "get_conflict", "GET", "/conflicts/{id}", handlers.get, "Get a conflict with its tasks, winner and reason", "conflicts",
        {200: schema.Conflict}, query=queries(query.TENANT, query.CONSISTENCY), permission=LOOKS,
    ),
    route(
        "resolve_conflict", "POST", "/conflicts/{id}/resolve", handlers.resolve, "Resolve an open conflict", "conflicts",
        {200: schema.Conflict}, query=queries(query.TENANT), body=schema.ResolveBody, body_required=True, permission=OPERATES,
    ),
    route(
        "preview_conflict", "GET", "/conflicts/{id}/preview", handlers.preview, "Show which tasks a decision would affect",
        "conflicts", {200: Consequences}, permission=OPERATES,
        query=queries(query.uuid("winner", "The task that would continue."), query.choice("loser", schema.LOSERS), query.TENANT),
    ),
    route(
        "list_claims", "GET", "/claims", handlers.claims, "List the tasks that hold claims or wait for them", "conflicts",
        {200: lists.list_type(schema.Claim)}, permission=READS,
        query=queries(
            query.text("resource", 255, "Return only claims whose pattern contains this text or overlaps it."), query.TENANT,
            *PAGE,
        ),
    ),
)  # fmt: skip
