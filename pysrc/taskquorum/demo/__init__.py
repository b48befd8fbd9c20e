"""Agents to try the system with."""
