"""Endpoints for conflicts between tasks that read and write the same resources."""
