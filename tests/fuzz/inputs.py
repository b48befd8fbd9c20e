"""The input format of the Python targets: a head that selects the parser, an empty line, and the body to parse."""

import functools
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

SEPARATOR = b"\n\n"


def join(head: str, body: Any) -> bytes:
    """Builds an input. A body that is not bytes is written as JSON."""
    return head.encode() + SEPARATOR + (body if isinstance(body, bytes) else json.dumps(body).encode())


def split(data: bytes) -> tuple[str, bytes]:
    """Returns the head and the body of an input."""
    head, _, body = data.partition(SEPARATOR)
    return head.decode("latin-1"), body


def dispatch(data: bytes, parsers: Mapping[str, Callable[[bytes], object]]) -> None:
    """Passes the body to the parser that the head names, if there is one."""
    head, body = split(data)
    if head in parsers:
        parsers[head](body)


def scratch_file(content: bytes) -> Path:
    """Writes the content to this process's scratch file, for parsers that read a file."""
    file = Path(_scratch_directory().name, "input")
    file.unlink(missing_ok=True)  # Truncating the old file would make some file systems write it to disk first.
    file.write_bytes(content)
    return file


@functools.cache
def _scratch_directory() -> TemporaryDirectory[str]:
    return TemporaryDirectory(prefix="taskquorum-fuzz-")
