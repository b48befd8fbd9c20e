"""Finds and masks the secrets in a command line, such as the value of `--password`."""

from __future__ import annotations

import os
import re
from typing import Any, Final

from taskquorum.common.secret_values import is_secret_name, without_url_passwords

_VALUE: Final = re.compile(r"""\"[^"]+"|'[^']+'|[^\s'"&]+""")
_NAMED_VALUE: Final = re.compile(r"""(?<![\w-])([\w-]{1,100})(?:=|["']?:\s*(?:Bearer\s+|Basic\s+|token\s+)?)""", re.IGNORECASE)
"""Matches the start of `--name=value`, `NAME=value`, a header and a field of JSON."""
_FLAG_IN_TEXT: Final = re.compile(r"(?<!\S)(--?[\w-]{1,100})\s+")
_LOGIN_FLAGS: Final = ("-u", "--user", "--proxy-user")
"""The flags with which curl takes `user:password`."""
_HARMLESS_FLAG: Final = re.compile(r"--?((no|ask|with|without|use|skip|show)-.*|credentials)")
"""Matches flags such as `--no-password`, which take no value, and `--credentials`, which takes a file."""


class MaskedCommand:
    """A command of `subprocess`, which is one text or a sequence of arguments, without its secrets.

    Attributes:
        command: The masked command, which has the same form as the original.
        secrets: The values that were masked because of their names.
    """

    def __init__(self, command: Any) -> None:
        self.secrets: list[str] = []
        self._login_flags = _LOGIN_FLAGS if "curl" in str(command) else ()
        if type(command) in (list, tuple):
            self.command = type(command)(map(self._argument, command, ["", *command]))
        else:
            self.command = self._argument(command, "")

    def _argument(self, argument: Any, previous: Any) -> Any:
        if not isinstance(argument, str | bytes):
            return argument
        text = os.fsdecode(argument)
        flag = os.fsdecode(previous) if isinstance(previous, str | bytes) else ""
        secret = _secret_in(flag, text) if re.fullmatch(r"--?[\w-]+", flag) and self._takes_secret(flag) else None
        if secret is None:
            shown = self._text(text)
        else:
            self.secrets.append(secret)
            shown = text.removesuffix(secret) + "***"
        return os.fsencode(shown) if isinstance(argument, bytes) else shown

    def _text(self, text: str) -> str:
        """Masks one argument, which can itself be a script for a shell."""
        text = without_url_passwords(text)
        for pattern in (_FLAG_IN_TEXT, _NAMED_VALUE):
            pieces = []
            position = 0
            for named in pattern.finditer(text):
                if named.end() < position or not self._takes_secret(named[1]):
                    continue
                value = _VALUE.match(text, named.end())
                secret = value and _secret_in(named[1], value[0].strip("'\""))
                if value is None or secret is None:
                    continue
                self.secrets.append(secret)
                start = text.rindex(secret, *value.span())
                pieces += [text[position:start], "***"]
                position = start + len(secret)
            text = "".join(pieces) + text[position:]
        return text

    def _takes_secret(self, name: str) -> bool:
        return name in self._login_flags or (is_secret_name(name) and not _HARMLESS_FLAG.fullmatch(name))


def _secret_in(name: str, value: str) -> str | None:
    """Returns the end of the value that is a secret, given the name of a flag or variable that takes one."""
    if name in _LOGIN_FLAGS:
        return None if "://" in value else value.partition(":")[2] or None
    return value if value and not value.startswith("--") else None
