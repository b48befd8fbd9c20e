"""Compares durable runs, with their steps, signals and streams, on taskquorum and on DBOS."""
