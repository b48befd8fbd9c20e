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
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple, get_args

from taskquorum.common.blob import ArrayBytes, OffloadedArray
from taskquorum.common.imported import imported
from taskquorum.common.json_values import TooLargeError
from taskquorum.common.offloading import LOADED_BYTES_MAX, BlobAccess
from taskquorum.common.protocol import JSON_DEPTH_MAX

MEMBER: Final = "$taskquorum.array"
DATA_MEMBER: Final = "$taskquorum.arrays"
"""Marks a task's data that has packed arrays. In an object, it is a further field with the value true. Else it holds the data."""
DATA_MEMBER_BYTES: Final = DATA_MEMBER.encode()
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

    def as_read(self, round_trip: Callable[[Any], Any]) -> Any:
        """Returns the value as a reader gets it, without encoding the arrays' memory."""
        contents = [array["data"] for array in self.arrays]
        for position, array in enumerate(self.arrays):
            array["data"] = position
        try:
            hollow = round_trip(self.value)
        finally:
            for array, content in zip(self.arrays, contents, strict=True):
                array["data"] = content
        return _mapped(hollow, self._filled, 0)

    def _filled(self, part: Any) -> Any:
        return self.arrays[part["data"]] if is_packed(part) and type(part["data"]) is int else part

    async def upload_large(self, blobs: BlobAccess) -> None:
        unsent = (array for array in self.arrays if isinstance(array["data"], ArrayBytes))
        large = [array for array in unsent if len(array["data"].content) > INLINE_BYTES_MAX]
        if (size := sum(len(array["data"].content) for array in large)) > LOADED_BYTES_MAX:
            raise TooLargeError("the arrays of the result", size, LOADED_BYTES_MAX)
        for array in large:
            array["data"] = OffloadedArray(await blobs.upload(array["data"].content))


def pack(value: Any) -> Packed:
    """Packs the arrays in a value and in its containers and dataclasses."""
    numpy = imported("numpy")
    arrays: list[dict[str, Any]] = []

    def packed(part: Any) -> Any:
        if type(part) is not numpy.ndarray or (dtype := part.dtype.newbyteorder("<")).str not in _FORMATS:
            return part
        array = part.astype(dtype, order="C", copy=False)
        content = array.reshape(-1).view(numpy.uint8).data
        arrays.append({MEMBER: dtype.str, "shape": list(array.shape), "data": ArrayBytes(content)})
        return arrays[-1]

    try:
        result = value if numpy is None else _mapped(value, packed, 0)
    except RecursionError:
        return Packed(value, [])  # Encoding the value explains what is wrong with it.
    return Packed(result if arrays else value, arrays)


def _mapped(value: Any, change: Callable[[Any], Any], depth: int) -> Any:
    """Applies `change` to each part, outermost first, until it returns another object. Only changed containers are copied."""
    if type(value) in _SCALARS:
        return value
    if (changed := change(value)) is not value:
        return changed
    if depth > JSON_DEPTH_MAX:
        raise RecursionError
    if isinstance(value, dict):
        return {**value, **changes} if (changes := _changes(value.items(), change, depth)) else value
    if isinstance(value, list | tuple) and not _SCALARS.issuperset(map(type, value)):
        changes = _changes(enumerate(value), change, depth)
        return [changes.get(position, item) for position, item in enumerate(value)] if changes else value
    if _is_record(value) and (changes := _changes(_public_fields(value).items(), change, depth)):
        value = copy.copy(value)
        for name, item in changes.items():
            object.__setattr__(value, name, item)
    return value


def _changes(members: Iterable[tuple[Any, Any]], change: Callable[[Any], Any], depth: int) -> dict[Any, Any]:
    return {name: changed for name, item in members if (changed := _mapped(item, change, depth + 1)) is not item}


def _is_record(value: Any) -> bool:
    return dataclasses.is_dataclass(value) and not isinstance(value, type)


def _public_fields(record: Any) -> dict[str, Any]:
    names = (field.name for field in dataclasses.fields(record))
    return {name: getattr(record, name) for name in names if name[0] != "_" and hasattr(record, name)}


def is_packed(value: Any) -> bool:
    return type(value) is dict and MEMBER in value


def has_packed_arrays(data: Any) -> bool:
    """Returns whether a task's data has the form with `DATA_MEMBER`."""
    return type(data) is dict and DATA_MEMBER in data


def as_data(value: Any) -> Any:
    """Returns a value as a task's data, in which arrays are packed."""
    packed = pack(value)
    if not packed.arrays:
        return value
    data = _public_fields(packed.value) if _is_record(packed.value) else packed.value
    return data | {DATA_MEMBER: True} if type(data) is dict else {DATA_MEMBER: data}


def data_for(function: object, data: Any) -> Any:
    """Returns a task's data as this function gets it. Each array becomes a list, unless the function's type declares one."""
    if not has_packed_arrays(data):
        return data
    is_object = data[DATA_MEMBER] is True
    value = {name: item for name, item in data.items() if name != DATA_MEMBER} if is_object else data[DATA_MEMBER]
    return value if getattr(function, "takes_arrays", False) else with_lists(value)


def with_lists(value: Any) -> Any:
    """Returns decoded JSON with a list in place of each packed array."""
    return _mapped(value, lambda part: as_list(part) if is_packed(part) else part, 0)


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
