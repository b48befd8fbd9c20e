"""Routes for publishing and listing task types."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import LOOKS, own_tenant
from taskquorum_server.features.task_types import agent_rights, handlers, schema
from taskquorum_server.http import query
from taskquorum_server.http.field_types import DocumentDeleted
from taskquorum_server.http.route_table import queries, route

_PUBLISHES: Final = own_tenant("work", "operate")
_READ: Final = queries(query.TENANT, query.CONSISTENCY)

ROUTES: Final = (
    route(
        "put_task_type", "PUT", "/task-types/{id}", handlers.publish, "Publish a task type with its description and schemas",
        "tasks", {200: schema.TaskTypePublished, 201: schema.TaskTypePublished}, query=queries(agent_rights.TENANT),
        body=schema.Publication, body_bytes_max=8 * handlers.PUBLICATION_BYTES_MAX, permission=_PUBLISHES,
    ),
    route(
        "delete_task_type", "DELETE", "/task-types/{id}", handlers.unpublish, "Remove a task type's publication", "tasks",
        {200: DocumentDeleted}, query=queries(agent_rights.TENANT), permission=_PUBLISHES,
    ),
    route(
        "get_task_type", "GET", "/task-types/{id}", handlers.get, "Get a task type", "tasks", {200: schema.TaskTypeShown},
        query=_READ, permission=LOOKS,
    ),
    route(
        "list_task_types", "GET", "/task-types", handlers.listing, "List the published task types and those of live agents",
        "tasks", {200: schema.TaskTypeList}, query=_READ, permission=LOOKS,
    ),
)  # fmt: skip
