"""Agents: registration, assignments, reports, heartbeats."""
