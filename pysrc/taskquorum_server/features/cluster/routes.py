"""Routes for the cluster and its members."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import READS, all_tenants
from taskquorum_server.features.cluster import (
    access_switch,
    all_nodes,
    answers,
    backup,
    handlers,
    members,
    restore_hold,
    schema,
    skip_time,
)
from taskquorum_server.http import query
from taskquorum_server.http.field_types import EmptyBody
from taskquorum_server.http.route_table import EVENTS, RESUMES, queries, route

ROUTES: Final = (
    route(
        "get_cluster_status", "GET", "/cluster/status", handlers.status, "Get the cluster's status as this node sees it",
        "cluster",
        {200: answers.ClusterStatus}, process_only=True, permission=READS,
    ),
    route(
        "get_cluster_views", "GET", "/cluster/views", all_nodes.views, "Get each node's view of the other nodes", "cluster",
        {200: answers.ClusterViews}, process_only=True, permission=all_tenants("read"),
    ),
    route(
        "list_cluster_alerts", "GET", "/cluster/alerts", all_nodes.alerts, "List the alerts of all nodes", "cluster",
        {200: answers.ClusterAlerts}, process_only=True, permission=all_tenants("read"),
    ),
    route(
        "list_nodes", "GET", "/cluster/nodes", handlers.nodes, "List nodes as this node sees them",
        "cluster", {200: answers.NodeList}, process_only=True, permission=READS,
    ),
    route(
        "drain_node", "POST", "/cluster/nodes/{id}/drain", handlers.drain, "Drain a node so that its agents get no new tasks",
        "cluster", {202: answers.NodeDrain}, body=schema.DrainBody, permission=all_tenants("operate"),
    ),
    route(
        "get_node_drain", "GET", "/cluster/nodes/{id}/drain", handlers.drained, "Get the progress of a node's drain", "cluster",
        {200: answers.DrainProgress}, permission=READS,
    ),
    route(
        "resume_node", "DELETE", "/cluster/nodes/{id}/drain", handlers.resume, "Stop draining a node", "cluster",
        {200: answers.NodeDrain}, permission=all_tenants("operate"),
    ),
    route(
        "add_member", "POST", "/cluster/members", members.add, "Add a node, or replace a lost one",
        "cluster",
        {200: answers.MemberChange, 202: answers.MemberChange}, body=schema.MemberAdd, body_required=True,
        permission=all_tenants("admin"),
    ),
    route(
        "remove_member", "DELETE", "/cluster/members/{id}", members.remove, "Remove a node from the cluster", "cluster",
        {200: answers.MemberChange, 202: answers.MemberChange}, query=queries(query.WAIT_MS), permission=all_tenants("admin"),
    ),
    route(
        "transfer_leadership", "POST", "/cluster/transfer-leader", handlers.transfer_leader, "Transfer leadership",
        "cluster", {200: answers.Done}, body=schema.TransferBody, permission=all_tenants("operate"),
    ),
    route(
        "take_snapshot", "POST", "/cluster/snapshot", handlers.snapshot, "Take a snapshot of this node's state",
        "cluster", {200: answers.Done}, body=EmptyBody, permission=all_tenants("operate"),
    ),
    route(
        "verify_state", "POST", "/cluster/verify", handlers.verify, "Verify the state of every node",
        "cluster", {200: answers.Verification}, body=schema.VerifyBody, process_only=True, permission=all_tenants("operate"),
    ),
    route(
        "skip_time", "POST", "/cluster/skip-time", skip_time.refuse,
        "Move cluster time forward, for tests (docs/guides/unit-tests.md)",
        "cluster", {200: answers.TimeSkipped}, body=schema.SkipTimeBody, body_required=True, permission=all_tenants("admin"),
    ),
    route(
        "switch_access_control", "POST", "/cluster/access-control", access_switch.switch,
        "Set whether the cluster requires access control of its nodes (docs/operations/access.md)",
        "cluster", {200: answers.Done}, body=schema.AccessControlBody, body_required=True, permission=all_tenants("admin"),
    ),
    route(
        "get_restore", "GET", "/cluster/restore", restore_hold.show, "Show what the release of a restored cluster will do",
        "cluster", {200: restore_hold.RestoreShown}, permission=all_tenants("admin"),
    ),
    route(
        "confirm_restore", "POST", "/cluster/confirm-restore", restore_hold.confirm,
        "Release a cluster that was restored from a backup (docs/operations/backup.md)",
        "cluster", {200: restore_hold.RestoreShown}, body=restore_hold.ConfirmRestoreBody, permission=all_tenants("admin"),
    ),
    route(
        "download_backup", "GET", "/cluster/backup", backup.backup,
        "Download a backup of the state as one file (docs/operations/backup.md)", "cluster", {200: "application/octet-stream"},
        query=queries(query.boolean("rescue", "Work without a leader, and list the blobs that cannot be read as lost.")),
        permission=all_tenants("admin"),
    ),
    route(
        "list_log_rows", "GET", "/cluster/raft-log", handlers.raft_log, "List entries of the Raft log",
        "cluster", {200: answers.LogRows}, media=EVENTS, headers=RESUMES, query=queries(
            query.integer("from", 0, (1 << 62) - 1), query.integer("limit", 1, handlers.LOG_ROWS_READ_MAX),
            query.boolean("follow", "Stream committed entries as server-sent events."), query.STREAM_CONSISTENCY,
        ), permission=all_tenants("log"),
    ),
    route(
        "get_stats", "GET", "/coordination/stats", handlers.stats, "Get this node's counters and percentiles",
        "cluster", {200: answers.Stats}, process_only=True, permission=all_tenants("read"),
    ),
)  # fmt: skip
