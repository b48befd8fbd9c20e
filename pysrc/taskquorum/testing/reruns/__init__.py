"""Runs recorded tasks against new code, with their histories as tables of outcomes (docs/guides/rerun.md)."""
