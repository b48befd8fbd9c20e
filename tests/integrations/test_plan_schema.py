"""Checks the schema of plans with the providers' own SDKs. Each of their transformers must find nothing to change."""

import copy
import enum
import json
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from typing import Annotated, Any, Literal, NotRequired, TypedDict

import anthropic
import jsonschema
import pytest
from agents.strict_schema import ensure_strict_json_schema
from google.genai import types as gemini
from openai.lib._pydantic import _ensure_strict_json_schema
from pydantic import BaseModel, Field

from taskquorum import Dag
from taskquorum.common.type_schemas import schema_of


class Speed(enum.Enum):
    FAST = "fast"
    SLOW = "slow"


class Range(BaseModel):
    """Some lines."""

    first: Annotated[int, Field(ge=1, le=999)]


class Edit(BaseModel):
    kind: Literal["edit"]
    lines: Range = Field(description="The lines to change.")


class Remove(BaseModel):
    kind: Literal["remove"]


class Port(BaseModel):
    path: Annotated[str, Field(pattern=r"\.py$", max_length=80)]
    changes: Annotated[list[Annotated[Edit | Remove, Field(discriminator="kind")]], Field(min_length=1)]
    speed: Speed = Speed.FAST
    note: str | None = None


@dataclass
class Invoice:
    day: date
    amount: Decimal
    type: str = "plain"
    description: bool = False


@dataclass
class Tree:
    below: list[Tree] = field(default_factory=list)


class Search(TypedDict):
    words: str
    limit: NotRequired[int]


PORT = {"path": "a.py", "changes": [{"kind": "edit", "lines": {"first": 1}}], "speed": "fast", "note": None}
TYPED = {
    "port": (Port, PORT),
    "invoice": (Invoice, {"day": "2026-01-02", "amount": "1.5", "type": "plain", "description": True}),
    "count": (list[int], [1, 2]),
    "say": (str, '{"stays": "text"}'),
}
AS_TEXT = {
    "review": (Any, {"any": [1, None]}),
    "tree": (Tree, {"below": [{"below": []}]}),
    "search": (Search, {"words": "größe"}),
    "tally": (dict[str, int], {"a": 1}),
    "pair": (tuple[int, str], [1, "a"]),
}
TYPES = [
    {"name": name, "description": f"Does {name}.", "input_schema": schema_of(kind), "capabilities": {"code": 0.9}}
    for name, (kind, _) in (TYPED | AS_TEXT).items()
]
SCHEMA = Dag.plan_schema(TYPES, claims=True)


def parts_of(schema):
    yield schema
    inner = [*schema.get("properties", {}).values(), *schema.get("anyOf", ()), *filter(None, [schema.get("items")])]
    for part in inner:
        yield from parts_of(part)


def test_openai_changes_nothing():
    given = copy.deepcopy(SCHEMA)
    assert _ensure_strict_json_schema(given, path=(), root=given) == SCHEMA
    assert ensure_strict_json_schema(copy.deepcopy(SCHEMA)) == SCHEMA


def test_anthropic_changes_nothing_but_the_needless_type_of_an_enum():
    expected = copy.deepcopy(SCHEMA)
    for part in parts_of(expected):
        if "enum" in part:
            del part["type"]
    assert anthropic.transform_schema(SCHEMA) == expected


def test_gemini_lists_every_keyword_as_supported():
    documented = gemini.GenerateContentConfig.model_fields["response_json_schema"].description
    keywords = {keyword for part in parts_of(SCHEMA) for keyword in part}
    assert [keyword for keyword in keywords if f"`{keyword}`" not in documented] == []
    gemini.JSONSchema.model_validate(SCHEMA)


@pytest.mark.parametrize("name", TYPED | AS_TEXT)
def test_a_task_gets_the_data_that_the_model_has_written(name):
    _, data = (TYPED | AS_TEXT)[name]
    written = {"data": data} if name in TYPED else {"data_json": json.dumps(data)}
    task = {"task_type": name, "name": "a", **written, "dependencies": [], "capabilities": {"code": 0}, "reads": [], "writes": []}
    jsonschema.validate({"tasks": [task]}, SCHEMA)
    assert Dag.from_plan({"tasks": [task]}, types=TYPES).tasks[0].data == data


def test_the_model_still_reads_the_constraints():
    text = json.dumps(SCHEMA).replace('\\"', "'")
    for words in ("'maximum': 999", "'default': 'fast'", "The lines to change.", "From 0 to 0.9.", "'limit': {'type': 'integer'"):
        assert words in text


def test_a_large_fleet_stays_within_anthropics_limit_on_unions():
    schema = Dag.plan_schema([{"name": f"port{number}", "input_schema": schema_of(Port)} for number in range(20)])
    assert sum("anyOf" in part for part in parts_of(schema)) <= 16
