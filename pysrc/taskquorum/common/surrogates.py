"""Repairs text with halves of surrogate pairs, which browsers and providers send, and JSON in UTF-8 cannot hold."""

from typing import Any

import orjson


def well_formed(text: str) -> str:
    """Joins the halves of surrogate pairs, and replaces a single half."""
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def whole_characters(piece: str) -> tuple[str, str]:
    """Splits a piece of a stream into well-formed text and a final half character, which the next piece completes."""
    if piece.isascii():
        return piece, ""
    if "\ud800" <= piece[-1] <= "\udbff":
        return well_formed(piece[:-1]), piece[-1]
    return well_formed(piece), ""


def with_well_formed_texts(value: Any) -> Any:
    """Applies `well_formed` to the strings in JSON data."""
    try:
        orjson.dumps(value)  # This is the fastest way to learn that nothing needs repair.
    except TypeError:
        return _repaired(value)
    return value


def _repaired(value: Any) -> Any:
    if type(value) is dict:
        return {name: _repaired(one) for name, one in value.items()}
    if type(value) is list:
        return [_repaired(one) for one in value]
    return well_formed(value) if type(value) is str else value
