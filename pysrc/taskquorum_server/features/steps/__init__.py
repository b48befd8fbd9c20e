"""Durable work inside a task: steps, their room in quotas and budgets, sleeps and awaited children."""
