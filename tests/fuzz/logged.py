"""Turns the errors that the server catches and logs into exceptions, so that a fuzz target sees them."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager


class _Collector(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.errors: list[BaseException] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.errors.append((record.exc_info and record.exc_info[1]) or AssertionError(record.getMessage()))


@contextmanager
def raising_logged_errors() -> Iterator[None]:
    """Raises the first error that any logger reported inside the block."""
    collector = _Collector()
    logging.root.addHandler(collector)
    try:
        yield
    finally:
        logging.root.removeHandler(collector)
    if collector.errors:
        raise collector.errors[0]
