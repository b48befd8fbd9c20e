"""Calls the task function of one attempt, and turns what it returns or raises into an outcome. Start with `invocation.py`."""
