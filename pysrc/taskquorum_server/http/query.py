"""Parses query parameters. Each route declares its parameters, and any others are rejected.

One `Query` object both validates a parameter and describes it in OpenAPI.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from difflib import get_close_matches
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from taskquorum.common.ids import is_uuid
from taskquorum.common.protocol import (
    LIST_LIMIT_MAX,
    STATUSES,
    TENANT_BYTES_MAX,
    WAIT_MS_MAX,
)
from taskquorum.errors import InvalidError, MalformedError
from taskquorum_server.node.units import wall_us

QUERY_FIELDS_MAX: Final = 32


@dataclass(frozen=True, slots=True)
class Query:
    """One query parameter. For an invalid value, `parse` raises ValueError with a description of the expected format."""

    name: str
    parse: Callable[[str], Any]
    schema: Mapping[str, Any]
    description: str = ""


def integer(name: str, low: int, high: int, description: str = "") -> Query:
    def parse(text: str) -> int:
        if not (text.isascii() and text.isdigit()) or len(text) > 19 or not low <= int(text) <= high:
            raise ValueError(f"{'a number of milliseconds' if name.endswith('_ms') else 'an integer'} from {low} to {high}")
        return int(text)

    return Query(name, parse, {"type": "integer", "minimum": low, "maximum": high}, description)


def boolean(name: str, description: str = "") -> Query:
    def parse(text: str) -> bool:
        word = text.lower()  # Python and C# clients send `True`.
        if word not in ("true", "false", "1", "0"):
            raise ValueError("true or false")
        return word in ("true", "1")

    return Query(name, parse, {"type": "boolean"}, description)


def text(name: str, length_max: int, description: str = "", length_min: int = 1) -> Query:
    def parse(value: str) -> str:
        if not length_min <= len(value) <= length_max:
            raise ValueError(f"a string of {length_min} to {length_max} characters")
        return value

    return Query(name, parse, {"type": "string", "minLength": length_min, "maxLength": length_max}, description)


def choice(name: str, choices: Sequence[str], description: str = "") -> Query:
    def parse(value: str) -> str:
        if value not in choices:
            raise ValueError("one of " + ", ".join(choices))
        return value

    return Query(name, parse, {"type": "string", "enum": list(choices)}, description)


def choices(name: str, allowed: Sequence[str], description: str = "") -> Query:
    """Returns a parameter that takes a comma-separated list of words from `allowed`."""

    def parse(value: str) -> frozenset[str]:
        words = frozenset(value.split(","))
        if not words <= set(allowed):
            raise ValueError("one or more of " + ", ".join(allowed) + " (separated by commas)")
        return words

    schema = {"type": "array", "items": {"type": "string", "enum": list(allowed)}}
    return Query(name, parse, schema, description)


def _uuid(value: str) -> str:
    if not is_uuid(value):
        raise ValueError("a UUID")
    return value.lower()


def uuid(name: str, description: str = "") -> Query:
    return Query(name, _uuid, {"type": "string", "format": "uuid"}, description)


def _tenant(value: str) -> str:
    if not 0 < len(value.encode()) <= TENANT_BYTES_MAX:
        raise ValueError(f"a name of 1 to {TENANT_BYTES_MAX} bytes")
    return value


def tenant(description: str) -> Query:
    return Query("tenant", _tenant, {"type": "string", "minLength": 1, "maxLength": TENANT_BYTES_MAX}, description)


def _label(value: str) -> tuple[str, str]:
    key, found, wanted = value.partition("=")
    if not found or not key or len(value) > 511:
        raise ValueError("in the form key=value")
    return key, wanted


def _moment(value: str) -> int:
    try:
        moment = datetime.fromisoformat(value.replace("Z", "+00:00").replace(" ", "+"))
    except ValueError:
        raise ValueError("an RFC 3339 time such as 2030-01-31T12:00:00Z") from None
    if moment.tzinfo is None:
        raise ValueError("an RFC 3339 time with a time zone, such as 2030-01-31T12:00:00Z")
    return wall_us(moment)


CONSISTENCY: Final = choice(
    "consistency", ("linearizable", "local"), "With `local`, the node responds from its own state, which may be out of date."
)
STREAM_CONSISTENCY: Final = choice(
    "consistency", ("linearizable", "local"), "With `local`, the stream stays open even if the node has no current data."
)
WAIT_MS: Final = integer("wait_ms", 0, WAIT_MS_MAX, "Maximum time to wait, in milliseconds.")
UNTIL: Final = choice("until", STATUSES, "The status to wait for. The wait also ends when the task finishes or is parked.")
LIMIT: Final = integer("limit", 1, LIST_LIMIT_MAX, "Number of items per page. Defaults to 100.")
CURSOR: Final = text("cursor", 2048, "The `next_cursor` of the previous page.")
PREFIX: Final = text("prefix", 255, "Return only the names that start with this text.", length_min=0)
COUNT: Final = boolean("count", "Include the total number of matching items.")
DRY_RUN: Final = boolean("dry_run", "Return the forecast without submitting anything.")
STRICT: Final = boolean("strict", "Treat warnings as errors. This is the default for generated graphs.")
TENANT: Final = tenant("The tenant. Defaults to the token's tenant, or else to `default`.")
LABEL: Final = Query("label", _label, {"type": "string", "pattern": "^[^=]+=.*$"}, "A label to match, as `key=value`.")
CREATED_AFTER: Final = Query(
    "created_after", _moment, {"type": "string", "format": "date-time"}, "Return only items created after this time."
)


def parse(query: str, known: Mapping[str, Query]) -> dict[str, Any]:
    """Parses and validates a query string.

    Raises InvalidError for an unknown, repeated or invalid parameter, and MalformedError if the string is not UTF-8 or contains
    NUL.
    """
    values: dict[str, Any] = {}
    pairs = query.split("&")
    if len(pairs) > QUERY_FIELDS_MAX:
        raise InvalidError(
            f"a request can have at most {QUERY_FIELDS_MAX} query parameters, got {len(pairs)}", code="too_many_parameters"
        )
    for pair in pairs:
        if not pair:
            continue
        name, _, raw = pair.partition("=")
        name = decode(name, plus=True)
        value = decode(raw, plus=True)
        parameter = known.get(name)
        if parameter is None:
            raise InvalidError(
                f"unknown parameter {name[:100]!r}. {_hint(name[:100], known)}", code="unknown_parameter", field=name[:100]
            )
        try:
            parsed = parameter.parse(value)
            if name not in values:
                values[name] = parsed
            elif isinstance(parsed, frozenset):  # Many clients send a list by repeating the parameter.
                values[name] |= parsed
            else:
                raise InvalidError(f"the parameter {name} is given more than once. Send it only once", field=name)
        except ValueError as error:
            raise InvalidError(f"the parameter {name} must be {error}, got {value[:100]!r}", field=name) from error
    return values


def _hint(name: str, known: Mapping[str, Query]) -> str:
    """Returns a sentence that suggests a fix for an unknown parameter."""
    if near := get_close_matches(name, known, 1, 0.7):
        return f"Did you mean {near[0]!r}?"
    return f"The valid parameters are {', '.join(known)}" if known else "Remove it; this endpoint takes no query parameters"


def decode(raw: str, *, plus: bool = False) -> str:
    """Percent-decodes a part of the URL. Raises MalformedError if the result is not UTF-8 or contains NUL."""
    if plus:
        raw = raw.replace("+", " ")
    if "%" not in raw:
        return raw
    try:
        decoded = unquote_to_bytes(raw).decode()
    except UnicodeDecodeError:
        raise MalformedError("the URL is not valid UTF-8. Encode it as UTF-8 before percent-encoding it") from None
    if "\0" in decoded:
        raise MalformedError("the URL contains a NUL character (%00). Remove it", code="nul_character")
    return decoded
