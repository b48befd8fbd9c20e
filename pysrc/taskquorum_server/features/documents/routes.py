"""Calls on the operator's documents: settings, tenants, pauses, templates and schedules."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import LOOKS, OPERATES, READS, SUBMITS, all_tenants, own_tenant
from taskquorum_server.features.documents import handlers, schema, templates
from taskquorum_server.http.route_table import CONDITIONS, LOCAL, SEEN, document_routes, route

ROUTES: Final = (
    route(
        "put_settings", "PUT", "/settings", handlers.SETTINGS.put, "Write the settings of the cluster", "operator",
        {200: schema.SettingsShown, 201: schema.SettingsShown}, headers=CONDITIONS, body=schema.Settings,
        body_required=True, permission=all_tenants("operate"),
    ),
    route(
        "get_settings", "GET", "/settings", handlers.SETTINGS.get, "Get the settings of the cluster", "operator",
        {200: schema.SettingsShown}, query=LOCAL, headers=SEEN, permission=READS,
    ),
    # These say something about all tenants.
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
    # A schedule submits tasks: who writes one must be allowed to.
    *document_routes(
        "/schedules", handlers.SCHEDULES, schema.Schedule, schema.ScheduleShown, "schedule",
        read=own_tenant("read", "submit"), write=SUBMITS, list_all=READS,
    ),
)  # fmt: skip
