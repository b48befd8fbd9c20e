"""Durable calls inside a task: steps, effects, sleeps and awaited child tasks (see docs/guides/steps.md)."""
