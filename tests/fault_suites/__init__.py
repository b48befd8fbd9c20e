"""Suites that inject faults into real clusters and record the results (docs/internals/testing.md)."""
