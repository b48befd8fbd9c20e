"""Endpoints for keys, leases, transactions and the watch stream."""
