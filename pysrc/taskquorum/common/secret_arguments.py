"""Hides the arguments of a command line, and finds the secrets among them, such as the value of `--password`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from typing import Any, Final

from taskquorum.common.secret_values import is_secret_name

_VALUE: Final = re.compile(r"""\"[^"]+"|'[^']+'|[^\s'"&]+""")
_NAMED_VALUE: Final = re.compile(r"""(?<![\w-])([\w-]{1,100})(?:=|["']?:\s*(?:Bearer\s+|Basic\s+|token\s+)?)""", re.IGNORECASE)
"""Matches the start of `--name=value`, `NAME=value`, a header and a field of JSON."""
_FLAG: Final = re.compile(r"--?[\w-]+")
_FLAG_IN_TEXT: Final = re.compile(r"(?<!\S)(--?[\w-]{1,100})\s+")
_LOGIN_FLAGS: Final = ("-u", "--user", "--proxy-user")
"""The flags with which curl takes `user:password`."""
_HARMLESS_FLAG: Final = re.compile(r"--?((no|ask|with|without|use|skip|show)-.*|credentials)")
"""Matches flags such as `--no-password`, which take no value, and `--credentials`, which takes a file."""


def without_arguments(command: Any) -> Any:
    """Returns a command of `subprocess` with only its program, and with `***` in place of any arguments.

    Any argument can be a secret, as in `mysql -pVALUE`. The result is one text or a sequence, like the command.
    """
    if isinstance(command, list | tuple):
        return [*map(without_arguments, command[:1]), *(["***"] if command[1:] else [])]
    if not isinstance(command, str | bytes):
        return command
    program, *arguments = os.fsdecode(command).split(maxsplit=1) or [""]
    if "=" in program:  # A shell's command can begin with a variable.
        return "***"
    return f"{program} ***" if arguments else program


def secrets_in(command: Any) -> Iterator[str]:
    """Yields the values of arguments such as `--password` and `API_KEY=`, so that they can be masked in the command's output."""
    parts = command if isinstance(command, list | tuple) else [command]
    arguments = [os.fsdecode(part) if isinstance(part, str | bytes) else "" for part in parts]
    login_flags = _LOGIN_FLAGS if "curl" in str(command) else ()

    def takes_secret(name: str) -> bool:
        return name in login_flags or (is_secret_name(name) and not _HARMLESS_FLAG.fullmatch(name))

    for previous, argument in zip(["", *arguments], arguments, strict=False):
        if _FLAG.fullmatch(previous) and takes_secret(previous) and (secret := _secret_in(previous, argument)):
            yield secret
        for pattern in (_FLAG_IN_TEXT, _NAMED_VALUE):  # An argument can itself be a script for a shell.
            position = 0
            for named in pattern.finditer(argument):
                is_wanted = named.end() >= position and takes_secret(named[1])
                value = _VALUE.match(argument, named.end()) if is_wanted else None
                if value and (secret := _secret_in(named[1], value[0].strip("'\""))):
                    position = value.end()
                    yield secret


def _secret_in(name: str, value: str) -> str | None:
    """Returns the end of the value that is a secret, given the name of a flag or variable that takes one."""
    if name in _LOGIN_FLAGS:
        return None if "://" in value else value.partition(":")[2] or None
    return value if value and not value.startswith("--") else None
