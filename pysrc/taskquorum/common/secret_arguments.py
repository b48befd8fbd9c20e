"""Finds and masks the secrets in a command line, such as the value of `--password`."""

from __future__ import annotations

import os
import re
from typing import Any, Final

from taskquorum.common.secret_values import is_secret_name, without_credentials

_VALUE: Final = r"""(?P<value>"[^"]+"|'[^']+'|[^\s'"&]+)"""
_NAMED_VALUE: Final = re.compile(
    rf"""(?<![\w-])(?=(?P<name>[\w-]+)(?:=|["']?:\s*(?:Bearer\s+|Basic\s+|token\s+)?){_VALUE})""", re.IGNORECASE
)
"""Matches `--name=value`, `NAME=value`, a header and a field of JSON. The lookahead allows a match inside another one's value."""
_FLAG_IN_TEXT: Final = re.compile(rf"(?<!\S)(?=(?P<name>--?[\w-]+)\s+{_VALUE})")
_LOGIN_FLAGS: Final = ("-u", "--user", "--proxy-user")
"""The flags with which curl takes `user:password`."""
_LOGIN: Final = re.compile(r"[^\s:]*:(?P<password>(?!\d+$).+)")
"""Digits after the colon are a group, as in `docker run -u 1000:1000`."""
_SWITCH: Final = re.compile(r"--?(no|ask|with|without|use|skip|show)-.*")
"""Matches flags such as `--no-password`, which take no value."""


class MaskedCommand:
    """A command of `subprocess`, which is one text or a sequence of arguments, without its secrets.

    Attributes:
        command: The masked command, which has the same form as the original.
        secrets: The values that were masked because of their names.
    """

    def __init__(self, command: Any) -> None:
        self.secrets: list[str] = []
        if type(command) in (list, tuple):
            self.command = type(command)(map(self._argument, command, ["", *command]))
        else:
            self.command = self._argument(command, "")

    def _argument(self, argument: Any, previous: Any) -> Any:
        if not isinstance(argument, str | bytes):
            return argument
        text = os.fsdecode(argument)
        flag = os.fsdecode(previous) if isinstance(previous, str | bytes) else ""
        secret = _secret_after(flag, text) if re.fullmatch(r"--?[\w-]+", flag) else None
        if secret is None:
            shown = self._text(text)
        else:
            self.secrets.append(secret)
            shown = text.removesuffix(secret) + "***"
        return os.fsencode(shown) if isinstance(argument, bytes) else shown

    def _text(self, text: str) -> str:
        """Masks one argument, which can itself be a script for a shell."""
        text = without_credentials(text)
        for pattern in (_FLAG_IN_TEXT, _NAMED_VALUE):
            pieces = []
            position = 0
            for match in pattern.finditer(text):
                value = match["value"].strip("'\"")
                secret = _secret_after(match["name"], value)
                if secret is None or match.start("value") < position:
                    continue
                self.secrets.append(secret)
                start = text.rindex(secret, *match.span("value"))
                pieces += [text[position:start], "***"]
                position = start + len(secret)
            text = "".join(pieces) + text[position:]
        return text


def _secret_after(name: str, value: str) -> str | None:
    """Returns the end of the value that is a secret, if the flag or variable with this name takes one."""
    if name in _LOGIN_FLAGS:
        login = _LOGIN.fullmatch(value)
        return None if login is None or "://" in value else login["password"]
    takes_secret = is_secret_name(name) and not _SWITCH.fullmatch(name)
    return value if takes_secret and value and not value.startswith("--") else None
