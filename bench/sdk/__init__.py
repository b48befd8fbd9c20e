"""Measures tasks through the SDK, and the same work on other durable queues. Run it with `make bench-sdk`.

Each `on_*` module is the client and the worker of one system. They run in processes of their own, and `on_taskquorum` also runs
with the SDK of an earlier version, so these modules and `client` import nothing else from this repository.
"""
