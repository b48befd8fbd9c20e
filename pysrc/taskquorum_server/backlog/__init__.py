"""Keeps the unfinished tasks within the memory of the nodes (invariants.md: backlog-fits-memory)."""
