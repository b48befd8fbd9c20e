"""The exception that helpers raise when this machine lacks a dependency, so that tests can be skipped."""


class Skip(Exception):
    """A required program or feature is not available. The message names it."""
