"""The agent as a member of the cluster: it registers, receives assignments, reports and leaves. Start with `loop.py`."""
