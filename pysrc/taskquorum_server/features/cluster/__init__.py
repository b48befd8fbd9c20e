"""Endpoints for the cluster, its members and the health of this process."""
