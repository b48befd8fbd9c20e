"""Endpoints for distributed locks."""
