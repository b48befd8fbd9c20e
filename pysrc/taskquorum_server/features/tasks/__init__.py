"""Tasks and graphs of tasks."""
