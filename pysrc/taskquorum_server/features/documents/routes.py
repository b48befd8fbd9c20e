"""Routes for configuration documents: settings, tenants, pauses, templates and schedules."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import LOOKS, OPERATES, READS, SUBMITS, all_tenants, own_tenant
from taskquorum_server.features.documents import handlers, schema, settings, templates
from taskquorum_server.http.route_table import CONDITIONS, LOCAL, SEEN, document_routes, route

ROUTES: Final = (
    route(
        "put_settings", "PUT", "/settings", settings.put, "Replace the cluster's settings", "operator",
        {200: schema.SettingsShown, 201: schema.SettingsShown}, headers=CONDITIONS, body=schema.Settings,
        body_required=True, permission=all_tenants("operate"),
    ),
    route(
        "get_settings", "GET", "/settings", handlers.SETTINGS.get, "Get the cluster's settings", "operator",
        {200: schema.SettingsShown}, query=LOCAL, headers=SEEN, permission=READS,
    ),
    # Tenant and pause documents reveal information about all tenants, so they need a token for all tenants.
    *document_routes(
        "/tenants", handlers.TENANTS, schema.Tenant, schema.TenantShown, "tenant's weight and limits",
        read=all_tenants("read"), write=all_tenants("operate"),
    ),
    *document_routes(
        "/pauses", handlers.PAUSES, schema.Pause, schema.PauseShown, "pause",
        read=all_tenants("read"), write=all_tenants("operate"),
    ),
    *document_routes(
        "/templates", handlers.TEMPLATES, templates.Template, schema.TemplateShown, "template", read=LOOKS, write=OPERATES,
    ),
    # A schedule submits tasks, so writing one needs the `submit` scope.
    *document_routes(
        "/schedules", handlers.SCHEDULES, schema.Schedule, schema.ScheduleShown, "schedule",
        read=own_tenant("read", "submit"), write=SUBMITS, list_all=READS,
    ),
)  # fmt: skip
