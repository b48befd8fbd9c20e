"""How a tool says that this machine lacks what it needs; tests skip then."""


class Skip(Exception):
    """The text says what is missing."""
