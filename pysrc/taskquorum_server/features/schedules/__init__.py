"""Schedules, which submit tasks at recurring times."""
