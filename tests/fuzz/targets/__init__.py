"""The fuzz targets. Each Rust file is a libFuzzer program, and each Python module implements `PythonTarget`."""

import importlib
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol, cast

_HERE = Path(__file__).resolve().parent
RUST = tuple(sorted(file.stem for file in _HERE.glob("*.rs")))
PYTHON = tuple(sorted(file.stem for file in _HERE.glob("[a-z]*.py")))
CYTHON = ("http_connection", "json_text")
"""The Python targets that run against a build of `_http.pyx` with coverage counters and AddressSanitizer."""
ALL = RUST + PYTHON


class PythonTarget(Protocol):
    """A module that feeds bytes to one parser, or to a group of small parsers."""

    WORDS: Sequence[bytes]
    """Tokens of the input language, which mutations insert."""

    def seeds(self) -> list[bytes]:
        """Returns the ordinary inputs that mutations start from."""

    def check(self, data: bytes) -> None:
        """Parses one input. Any exception that leaves this function is a finding."""


def load(name: str) -> PythonTarget:
    """Imports the Python target with this name."""
    return cast(PythonTarget, importlib.import_module(f"{__name__}.{name}"))
