"""Environment variables that look like misspelled settings of taskquorum, which would be ignored silently.

They cause a warning only: Kubernetes sets the addresses of services as variables in every container, also for a service called
`taskquorum`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from typing import Final

PREFIX: Final = "TASKQUORUM_"
OTHER_VARIABLES: Final = (
    "CONFIG", "LOG", "SERVER", "TOKEN", "CA", "DSN", "LOCK_TOKEN", "PARENT_PID", "FAILPOINTS", "IMAGE",
)  # fmt: skip
"""Beside a node's settings: what clients, the mirror, commands under a lock and tests read."""
_KUBERNETES_SERVICE: Final = re.compile(r"\w+_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)")
_SIMILARITY_MIN: Final = 0.6
_PREFIX_SIMILARITY_MIN: Final = 0.9
"""Least similarity to the name of a setting: behind the correct prefix, or with a misspelled prefix."""


def unknown_variables(environ: Mapping[str, str], settings: Collection[str]) -> dict[str, str]:
    """Variables that are passed over, each with the setting that was probably meant ("" for none)."""
    names = [*map(str.upper, settings), *OTHER_VARIABLES]
    known = [PREFIX + name for name in names]
    unknown = {}
    for name, value in environ.items():
        if name in known or _KUBERNETES_SERVICE.fullmatch(name) or (name.endswith("_PORT") and "://" in value):
            continue
        upper = name.upper()
        if upper.startswith(PREFIX):
            unknown[name] = next(
                (PREFIX + near for near in get_close_matches(upper.removeprefix(PREFIX), names, 1, _SIMILARITY_MIN)), ""
            )
        elif near := get_close_matches(upper, known, 1, _PREFIX_SIMILARITY_MIN):
            unknown[name] = near[0]
    return unknown
