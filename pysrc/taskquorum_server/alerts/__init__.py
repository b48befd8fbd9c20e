"""Alerts: their rules, the monitor that evaluates them, and the webhook that is notified."""
