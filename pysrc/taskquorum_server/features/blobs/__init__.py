"""Blobs: values too large for the log, kept as files of the nodes or in a bucket (docs/blobs.md)."""
