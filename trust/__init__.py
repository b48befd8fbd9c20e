"""The suites of docs/testing.md: faults run against the real thing, counted, resumable."""
