"""Endpoints for durable work inside a task: steps, their quota and budget reservations, sleeps and awaited child tasks."""
