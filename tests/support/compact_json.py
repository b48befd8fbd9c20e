"""Formats large expected results with one record on each line, which keeps their diffs short."""

import json
from typing import Any


def compact_json(value: Any, depth: int) -> str:
    """Returns JSON in which each value that is `depth` levels deep takes a single line."""
    if depth == 0 or not value or not isinstance(value, dict | list):
        return json.dumps(value, sort_keys=True, separators=(",", ":"))
    if isinstance(value, list):
        return "[\n" + ",\n".join(compact_json(item, depth - 1) for item in value) + "\n]"
    return "{\n" + ",\n".join(f"{json.dumps(key)}:{compact_json(value[key], depth - 1)}" for key in sorted(value)) + "\n}"
