"""Durable work inside a task: steps, effects, sleeps and awaited children (docs/steps.md)."""
