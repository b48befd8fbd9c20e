"""Endpoints for tasks and task graphs."""
