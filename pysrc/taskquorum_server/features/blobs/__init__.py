"""Blobs are values too large for the Raft log. They are stored as files on the nodes or in a bucket (docs/guides/files.md)."""
