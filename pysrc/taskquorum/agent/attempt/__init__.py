"""The state behind one `Context`, with its requests, progress, output and locks. Start with `state.py`."""
