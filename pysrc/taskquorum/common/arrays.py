"""Sends NumPy arrays of numbers as bytes, with their type and shape (docs/guides/types.md).

An array is *packed* into an object, whose `data` is its memory in C order, either in base64 or as a blob:

    {"$taskquorum.array": "<f4", "shape": [2, 3], "data": "AACAPw…"}

This module never imports NumPy. A program that has an array or declares one has done so.
"""

from __future__ import annotations

import copy
import dataclasses
import math
import struct
from base64 import b64decode
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, get_args

from taskquorum.common.blob import ArrayBytes, OffloadedArray
from taskquorum.common.imported import imported
from taskquorum.common.json_values import TooLargeError
from taskquorum.common.offloading import LOADED_BYTES_MAX, BlobAccess
from taskquorum.common.protocol import JSON_DEPTH_MAX

MEMBER: Final = "$taskquorum.array"
DATA_MEMBER: Final = "$taskquorum.arrays"
"""The only field of a task's data that has packed arrays. Its value is the data."""
INLINE_BYTES_MAX: Final = 128 << 10
"""A larger array in a task's result is a blob."""
_FORMATS: Final = {
    "|b1": "?", "|i1": "b", "|u1": "B", "<i2": "h", "<u2": "H", "<i4": "i", "<u4": "I", "<i8": "q", "<u8": "Q",
    "<f2": "e", "<f4": "f", "<f8": "d",
}  # fmt: skip
"""The types that are packed, with their formats in the module `struct`."""
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})


class Packed(NamedTuple):
    """A value whose arrays are packed, and those arrays."""

    value: Any
    arrays: list[dict[str, Any]]

    async def upload_large(self, blobs: BlobAccess) -> None:
        unsent = (array for array in self.arrays if isinstance(array["data"], ArrayBytes))
        large = [array for array in unsent if len(array["data"].content) > INLINE_BYTES_MAX]
        if (size := sum(len(array["data"].content) for array in large)) > LOADED_BYTES_MAX:
            raise TooLargeError("the arrays of the result", size, LOADED_BYTES_MAX)
        for array in large:
            array["data"] = OffloadedArray(await blobs.upload(array["data"].content))


def pack(value: Any, *, is_hollow: bool = False) -> Packed:
    """Packs the arrays in a value and in its containers and dataclasses. With `is_hollow`, they keep only their types."""
    numpy = imported("numpy")
    arrays: list[dict[str, Any]] = []

    def packed(part: Any) -> Any:
        if type(part) is not numpy.ndarray or (dtype := part.dtype.newbyteorder("<")).str not in _FORMATS:
            return part
        array = numpy.empty(0, dtype) if is_hollow else part.astype(dtype, order="C", copy=False)
        content = array.reshape(-1).view(numpy.uint8).data
        arrays.append({MEMBER: dtype.str, "shape": list(array.shape), "data": ArrayBytes(content)})
        return arrays[-1]

    try:
        result = value if numpy is None else _mapped(value, packed, 0)
    except RecursionError:
        return Packed(value, [])  # Encoding the value explains what is wrong with it.
    return Packed(result if arrays else value, arrays)


def _mapped(value: Any, change: Callable[[Any], Any], depth: int) -> Any:
    """Applies `change` to each part, outermost first, until it returns another object."""
    if type(value) in _SCALARS:
        return value
    if (changed := change(value)) is not value:
        return changed
    if depth > JSON_DEPTH_MAX:
        raise RecursionError
    if isinstance(value, dict):
        return {name: _mapped(item, change, depth + 1) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return value if _SCALARS.issuperset(map(type, value)) else [_mapped(item, change, depth + 1) for item in value]
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        value = copy.copy(value)
        for name in (field.name for field in dataclasses.fields(value) if field.name[0] != "_" and hasattr(value, field.name)):
            object.__setattr__(value, name, _mapped(getattr(value, name), change, depth + 1))
    return value


def is_packed(value: Any) -> bool:
    return type(value) is dict and MEMBER in value


def has_packed_arrays(data: Any) -> bool:
    """Returns whether a task's data has the form with `DATA_MEMBER`."""
    return type(data) is dict and DATA_MEMBER in data


def data_for(function: object, data: Any) -> Any:
    """Returns a task's data as this function gets it. Each array becomes a list, unless the function's type declares one."""
    if not has_packed_arrays(data):
        return data
    if getattr(function, "takes_arrays", False):
        return data[DATA_MEMBER]
    return _mapped(data[DATA_MEMBER], lambda part: as_list(part) if is_packed(part) else part, 0)


def as_list(packed: Mapping[str, Any]) -> Any:
    items = struct.unpack(f"<{math.prod(packed['shape'])}{_FORMATS[packed[MEMBER]]}", _content(packed))
    return _nested(list(items), packed["shape"])


def _nested(items: list[Any], shape: list[int]) -> Any:
    if len(shape) <= 1:
        return items if shape else items[0]
    size = len(items) // max(shape[0], 1)
    return [_nested(items[row * size : (row + 1) * size], shape[1:]) for row in range(shape[0])]


def _content(packed: Mapping[str, Any]) -> bytes | memoryview:
    data = packed["data"]
    return data.content if isinstance(data, ArrayBytes) else b64decode(data)


def is_array_type(origin: Any) -> bool:
    numpy = imported("numpy")
    return numpy is not None and origin is numpy.ndarray


def as_array(value: Any, kind: Any) -> Any:
    """Converts a packed array or nested lists to `kind`, such as `NDArray[np.float32]`. Raises ValueError or TypeError."""
    numpy = imported("numpy")
    named = [argument for dtype in get_args(kind)[1:] for argument in get_args(dtype) if argument in numpy.sctypeDict.values()]
    if is_packed(value):
        if value[MEMBER] not in _FORMATS:
            raise ValueError(f"the type {value[MEMBER]!r:.20} is not supported")
        array = numpy.frombuffer(bytearray(_content(value)), value[MEMBER]).reshape(value["shape"])
        if named and array.dtype != named[0]:
            raise ValueError(f"it has the type {array.dtype}")
        return array
    array = numpy.array(value)
    if array.dtype.str not in _FORMATS:
        raise ValueError("it has items that are not numbers")
    if named and array.size and array.dtype.kind == "f" and not numpy.issubdtype(named[0], numpy.floating):
        raise ValueError("it has items that are not whole numbers")
    return numpy.array(value, named[0]) if named else array
