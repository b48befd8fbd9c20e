"""Classifies and records the exceptions of steps, and rebuilds them in a replay. Start with `failures.py`."""
