"""Counts the round trips between nodes that operations take."""
