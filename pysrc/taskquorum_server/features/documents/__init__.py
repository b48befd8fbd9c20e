"""Configuration documents that operators write: settings, tenants, pauses, templates and schedules."""
