"""Sends the largest requests of every route to real nodes and measures what they cost (docs/reference/limits.md)."""
