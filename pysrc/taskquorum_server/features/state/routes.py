"""Routes for keys, leases, transactions and the watch stream."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, KEY_BYTES_MAX, STATUSES
from taskquorum_server.auth.permissions import LOOKS, READS, SHARES
from taskquorum_server.features.state import answers, keys, leases, schema, transactions, watch
from taskquorum_server.http import query
from taskquorum_server.http.field_types import EmptyBody
from taskquorum_server.http.route_table import CONDITIONS, IDEMPOTENCY, PAGE, RESUMES, SEEN, queries, route

_REVISION: Final = query.integer(
    "revision", 0, (1 << 62) - 1, "Read the state as of this revision, unless it has been compacted."
)

ROUTES: Final = (
    route(
        "put_key", "PUT", "/state/{key:path}", keys.put, "Write a key", "state",
        {200: answers.KeyWritten, 201: answers.KeyWritten},
        query=queries(query.TENANT), headers=CONDITIONS, body=schema.KeyPut, body_required=True, permission=SHARES,
    ),
    route(
        "get_key", "GET", "/state/{key:path}", keys.get, "Read a key", "state", {200: answers.Key},
        query=queries(query.TENANT, _REVISION, query.CONSISTENCY), headers=SEEN, permission=LOOKS,
    ),
    route(
        "delete_key", "DELETE", "/state/{key:path}", keys.delete, "Delete a key",
        "state", {200: answers.KeyDeleted}, query=queries(query.TENANT), headers=CONDITIONS, permission=SHARES,
    ),
    route(
        "list_keys", "GET", "/state", keys.listing, "List keys by prefix",
        "state", {200: answers.KeyList}, query=queries(
            query.text("prefix", KEY_BYTES_MAX, length_min=0), query.TENANT, _REVISION, *PAGE,
        ), permission=READS,
    ),
    route(
        "grant_lease", "POST", "/leases", leases.grant, "Grant a lease, which keys can be attached to", "state",
        {200: answers.Lease, 201: answers.Lease}, query=queries(query.TENANT), body=schema.LeaseGrant,
        body_required=True, permission=SHARES,
    ),
    route(
        "renew_lease", "POST", "/leases/{id}/renew", leases.renew, "Renew a lease", "state",
        {200: answers.LeaseChanged}, query=queries(query.TENANT), body=EmptyBody, permission=SHARES,
    ),
    route(
        "get_lease", "GET", "/leases/{id}", leases.get, "Get a lease with its remaining time and keys", "state",
        {200: answers.LeaseShown}, query=queries(query.TENANT, query.CONSISTENCY), permission=LOOKS,
    ),
    route(
        "revoke_lease", "DELETE", "/leases/{id}", leases.revoke, "Revoke a lease and delete its keys", "state",
        {200: answers.LeaseChanged}, query=queries(query.TENANT), permission=SHARES,
    ),
    route(
        "run_transaction", "POST", "/txn", transactions.transact, "Run conditions and operations atomically", "state",
        {200: answers.TransactionDone}, headers=IDEMPOTENCY, body=schema.Transaction, body_required=True,
        body_bytes_max=BATCH_BODY_BYTES_MAX, permission=SHARES,
    ),
    route(
        "watch", "GET", "/watch", watch.watch, "Watch changes in the order of their revisions",
        "state", {200: "text/event-stream"}, query=queries(
            query.integer("from_revision", 0, (1 << 62) - 1, "The first revision to send. Defaults to the next change."),
            query.choices("kinds", watch.KINDS), query.uuid("task", "Limit task events to this task and its children."),
            query.LABEL,
            query.text("prefix", KEY_BYTES_MAX, "Limit key events to keys with this prefix.", length_min=0),
            query.tenant("Limit task and key events to this tenant."),
            query.choices("status", STATUSES, "Send only events after which a task has such a status, up to 0.1 s later."),
            query.text("or_warning", 255, "With `status`, also send the completion of each task that has this warning."),
            query.STREAM_CONSISTENCY,
        ),
        headers=RESUMES, permission=READS,
    ),
)  # fmt: skip
