"""Reports the submitted tasks whose JSON has lost the name of a time zone, in the client's log and as a warning on each task."""

from __future__ import annotations

import functools
import json
import logging
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from taskquorum.common import value_losses
from taskquorum.common.protocol import WARNINGS_HEADER

MESSAGES_BYTES_MAX: Final = 1_000
"""Maximum size of the distinct messages in one request. Proxies limit the size of headers, so further tasks get `_GENERAL`."""
_GENERAL: Final = "a time in the submitted task is stored without the name of its time zone. Store the time in UTC."

log = logging.getLogger("taskquorum.client")


def warning_headers(wires: Sequence[Mapping[str, Any]], items: Sequence[bytes]) -> dict[str, str]:
    """Logs the losses in a request's tasks, and returns the headers that attach them. `items` holds the JSON of each task."""
    if not value_losses.has_aware_time(b"".join(items)):
        return {}
    positions: dict[str, int] = {}
    for position, (wire, item) in enumerate(zip(wires, items, strict=True)):
        if (loss := value_losses.of_json(wire, item, "the submitted task")) is None:
            continue
        message = re.sub(r"/\d+\b", "/N", loss)
        if message not in positions and len(json.dumps([*positions, message])) > MESSAGES_BYTES_MAX:
            message = _GENERAL
        _log_once(message)
        positions[message] = positions.get(message, 0) | 1 << position
    warnings = [{"code": value_losses.CODE, "message": message, "items": f"{bits:x}"} for message, bits in positions.items()]
    return {WARNINGS_HEADER: json.dumps(warnings)} if warnings else {}


@functools.lru_cache(maxsize=1024)
def _log_once(message: str) -> None:
    log.warning("%s (%s)", message, value_losses.CODE)
