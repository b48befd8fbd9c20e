"""What operators write: settings, tenants, pauses, templates and schedules."""
