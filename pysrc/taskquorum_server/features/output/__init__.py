"""Output that attempts stream to watchers, in the memory of the leader and beside the log (docs/output.md)."""
