"""Checks that objects of generated classes either round-trip exactly or are rejected with the path of the bad value."""

import dataclasses
import enum
import itertools
import math
import random
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from taskquorum.agent.replay.values import decode_result, encode_result, result_converter
from taskquorum.common.json_values import NotJsonError, decode, encode
from taskquorum.common.typed_values import WrongTypeError, convert
from taskquorum.common.wrapped_floats import encode_wrapped, unwrapped

SEEDS = range(250)


class Level(enum.Enum):
    LOW = "low"
    HIGH = "high"


LEAVES: dict[Any, list[Any]] = {
    int: [0, -1, 2**53 + 1, 2**64 - 1, 2**64, -(2**63) - 1, 10**30],
    float: [0.1, -0.0, 5e-324, 1.7e308, 1e22, 3.0, math.nan, math.inf, -math.inf],
    str: ["", "null", "NaN", "1", "é\0\n😀", "$float:nan", "18446744073709551616"],
    bool: [True, False],
    Decimal: [Decimal("1.10"), Decimal("1E+400")],
    datetime: [
        datetime(2030, 1, 2, 3, 4, 5, 6, UTC),
        datetime(1, 1, 1),
        datetime(2030, 1, 2, tzinfo=timezone(timedelta(hours=-3.5))),
    ],
    date: [date(2030, 1, 2)],
    time: [time(3, 4, 5, 6), time(3, 4, 5, 50_000)],
    UUID: [UUID(int=7)],
    Level: list(Level),
}
KEYS = (int, str, UUID, Level, date)


class Kind(NamedTuple):
    annotation: Any
    make: Callable[[], Any]


class Generator:
    """Generates a random type, together with a function that creates values of that type."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self._numbers = itertools.count()

    def leaf(self, annotation: Any, family: str = "") -> Kind:
        values = LEAVES[annotation][:4] if (annotation, family) == (int, "struct") else LEAVES[annotation]
        return Kind(annotation, lambda: self.random.choice(values))

    def kind(self, depth: int, family: str) -> Kind:
        """Returns a random type and a factory for its values.

        Models and structs validate their own fields, so they only contain classes of the same `family` and plain classes.
        """
        choose, shape = self.random.choice, self.random.randrange(8) if depth else 0
        if shape <= 1:
            return self.leaf(choose(list(LEAVES)), family)
        if shape >= 6:
            return self.record(depth - 1, family)
        inner, make = self.kind(depth - 1, family)
        if shape == 2:
            return Kind(list[inner], lambda: [make() for _ in range(choose((0, 1, 3)))])
        if shape == 3:
            return Kind(tuple[inner, int], lambda: (make(), 1))
        if shape == 4:
            return Kind(inner | None, lambda: choose((make, lambda: None))())
        key = self.leaf(choose(KEYS))
        return Kind(dict[key.annotation, inner], lambda: {key.make(): make() for _ in range(2)})

    def record(self, depth: int, family: str = "") -> Kind:
        choose = self.random.choice
        plain = ["dataclass", "named tuple", "typed dict"]
        style = choose(
            {"": [*plain, "model", "pydantic dataclass", "struct"], "model": [*plain, "model"]}.get(family, [*plain, family])
        )
        family = {"model": "model", "pydantic dataclass": "model", "struct": "struct"}.get(style, family)
        names = ["first_one", "second", "_id" if style == "dataclass" else "third"]
        fields = {name: self.kind(depth, family) for name in names}
        annotations = {name: kind.annotation for name, kind in fields.items()}
        made = self._class(style, f"Generated{next(self._numbers)}", annotations)
        return Kind(made, lambda: made(**{name: kind.make() for name, kind in fields.items()}))

    def _class(self, style: str, name: str, annotations: dict[str, Any]) -> Any:
        choose, pairs = self.random.choice, list(annotations.items())
        if style == "dataclass":
            return dataclasses.make_dataclass(name, pairs, slots=choose((True, False)), frozen=choose((True, False)))
        if style == "pydantic dataclass":
            return pydantic.dataclasses.dataclass(dataclasses.make_dataclass(name, pairs))
        if style == "named tuple":
            return NamedTuple(name, pairs)
        if style == "typed dict":
            return TypedDict(name, annotations)
        if style == "struct":
            return msgspec.defstruct(name, pairs, rename=choose((None, "camel")), array_like=choose((False, False, True)))
        config = pydantic.ConfigDict(
            alias_generator=choose((None, str.upper)), validate_by_name=True, serialize_by_alias=choose((True, False))
        )
        return pydantic.create_model(name, __config__=config, **{field: (kind, ...) for field, kind in pairs})


def parts(value: Any) -> Any:
    """Returns a form in which equal values compare equal, NaN included, and in which 1, 1.0 and True differ."""
    if isinstance(value, pydantic.BaseModel):
        return type(value), parts(dict(value))
    if isinstance(value, msgspec.Struct):
        return type(value), parts(msgspec.structs.asdict(value))
    if dataclasses.is_dataclass(value):
        return type(value), parts({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    if isinstance(value, dict):
        return {key: parts(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value), [parts(item) for item in value]
    return type(value), value.isoformat() if isinstance(value, datetime) else repr(value)


def has_non_finite(value: Any) -> bool:
    return any(f"(<class 'float'>, '{name}')" in repr(parts(value)) for name in ("nan", "inf", "-inf"))


def at(value: Any, pointer: str) -> Any:
    for step in pointer.split("/")[1:]:
        value = value[int(step)] if isinstance(value, list) else value[step.replace("~1", "/").replace("~0", "~")]
    return value


def test_generated_objects_pass_through_steps_checkpoints_and_task_data() -> None:
    refused = 0
    for seed in SEEDS:
        annotation, make = Generator(seed).record(depth=3)
        for value in (make(), make()):
            recorded = decode_result(decode(encode_result(value)))
            assert parts(result_converter(annotation)(recorded, "step")) == parts(value), seed
            checkpoint = unwrapped(decode(encode_wrapped(value, "checkpoint")))
            assert parts(convert(checkpoint, annotation)) == parts(value), seed
            if not has_non_finite(value):
                assert parts(convert(decode(encode(value, "data")), annotation)) == parts(value), seed
                continue
            with pytest.raises(NotJsonError, match="JSON does not allow the number") as caught:
                encode(value, "data")
            assert not math.isfinite(at(checkpoint, caught.value.place)), seed
            refused += 1
    assert refused > 20


def test_an_attrs_object_is_rejected_with_its_path() -> None:
    with pytest.raises(NotJsonError, match=r"data at /0: .*Point cannot be encoded as JSON"):
        encode([attrs.make_class("Point", ["x"])(1)], "data")


def test_msgspec_rejects_an_integer_beyond_64_bits_with_its_path() -> None:
    kind = msgspec.defstruct("Amount", [("wei", int)])
    with pytest.raises(WrongTypeError, match="data at /wei: Expected `int`, got `str`"):
        convert(decode(encode(kind(2**64), "data")), kind, "data")


def test_an_integer_in_a_float_field_is_not_rounded() -> None:
    for number in (3, 2**53 + 1, 10**400):
        assert convert(decode(encode(number, "data")), float) == number
