"""Streams task output to watchers. Output is kept in the leader's memory, not in the Raft log (docs/guides/streaming.md)."""
