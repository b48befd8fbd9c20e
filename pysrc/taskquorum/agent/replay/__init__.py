"""The replay engine, which gives each durable call its record or runs it. Start with `engine.py`."""
