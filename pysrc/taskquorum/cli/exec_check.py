"""Checks that the program of `taskquorum exec` can be started, before the agent takes a task that it would only fail."""

from __future__ import annotations

import codecs
import os
import shlex
import shutil
from typing import Final

_HEAD_BYTES: Final = 256
"""Number of bytes that the kernel reads to find a script's interpreter."""


def check_program(name: str) -> None:
    """Raises ValueError, with advice, if `name` is not a program that this machine can run."""
    path = shutil.which(name)
    if path is None:
        raise ValueError(_why_not_found(name))
    try:
        with open(path, "rb") as file:
            head = file.read(_HEAD_BYTES)
    except PermissionError:  # A compiled program can be executable without being readable.
        return
    if head.startswith((codecs.BOM_UTF8, b"\xff\xfe", b"\xfe\xff")):
        raise ValueError(f"the script {name!r} starts with a byte order mark, so it cannot run. Save it as UTF-8 without one")
    if head.startswith(b"#!"):
        _check_interpreter(name, os.fsdecode(head[2:].partition(b"\n")[0]))
    elif b"\0" not in head:
        raise ValueError(
            f"the script {name!r} does not name its interpreter. Add a first line such as #!/bin/sh, or put the interpreter "
            f"in the command, as in: -- sh {shlex.quote(name)}"
        )


def _why_not_found(name: str) -> str:
    if os.path.isdir(name):
        return f"{name!r} is a directory. Pass the path of a program"
    if os.path.isfile(name) and not os.access(name, os.X_OK):
        return f"the program {name!r} is not executable. Run: chmod +x {shlex.quote(name)}"
    if os.path.isfile(name):
        return f"the program {name!r} is not on the PATH. To run the file in this directory, write ./{name}"
    if " " in name.strip():
        return f"there is no program {name!r}. Pass the program and its arguments as separate words, or use: -- sh -c 'COMMAND'"
    return f"there is no program {name!r}. Check the {'path' if os.sep in name else 'name and the PATH'}"


def _check_interpreter(name: str, line: str) -> None:
    if line.endswith("\r"):
        raise ValueError(f"the script {name!r} has Windows line endings (CRLF), so it cannot run. Save it with LF line endings")
    interpreter, *arguments = line.split() or [""]
    needed = [interpreter]
    if os.path.basename(interpreter) == "env" and len(arguments) == 1 and not arguments[0].startswith("-"):
        needed += arguments
    if (missing := next((program for program in needed if shutil.which(program) is None), None)) is not None:
        raise ValueError(
            f"the script {name!r} needs the interpreter {missing!r}, which was not found. Install it, or correct the "
            "script's first line"
        )
