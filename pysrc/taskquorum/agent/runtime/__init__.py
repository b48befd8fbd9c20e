"""Observes and drives coroutines, threads and timers. Only `interpreter.py` depends on CPython's private parts."""
