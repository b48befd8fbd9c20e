"""The synchronous and asynchronous clients, which submit tasks and read their results."""
