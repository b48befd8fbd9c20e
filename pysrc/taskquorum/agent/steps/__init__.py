"""The entry points of durable calls, which describe a call and hand it to the replay engine. Start with `entries.py`."""
