"""Outcomes, times and costs by tenant, task type and model: metrics for Prometheus, and the totals of the day."""
