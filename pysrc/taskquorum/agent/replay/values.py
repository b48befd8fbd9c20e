"""Converts the result of a step to the JSON that is recorded, and back."""

from __future__ import annotations

from typing import Any

from taskquorum.common.protocol import OFFLOADED_BYTES_MAX
from taskquorum.common.typed_values import Converter, WrongTypeError, converter
from taskquorum.common.wrapped_floats import encode_wrapped, unwrapped


def encode_result(value: Any) -> bytes:
    """Returns the JSON to record for the result of a step.

    Raises:
        NotJsonError: The result contains something that JSON cannot hold.
        TooLargeError: The JSON is too large even for a blob.
    """
    return encode_wrapped(value, "step", OFFLOADED_BYTES_MAX, with_hidden=True)


def decode_result(value: Any) -> Any:
    """Returns the result of a step, given its decoded JSON with the offloaded parts loaded."""
    return unwrapped(value)


def result_converter(kind: Any) -> Converter:
    """Returns the converter for a step's `returns=`. It also restores the dataclass fields that the constructor does not take."""
    exact = converter(kind, restores=True)

    def convert(value: Any, what: str) -> Any:
        try:
            return exact(value, what)
        except WrongTypeError:
            # Allow the lenient conversion of provider response models only as a fallback. Such a model accepts any object, so it
            # would otherwise be chosen for every union type.
            return converter(kind, restores=True, trusts_clients=True)(value, what)

    return convert
