"""Runs task functions in child processes. `parent.py` is the agent's side, and `child.py` the other."""
