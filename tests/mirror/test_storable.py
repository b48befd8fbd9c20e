"""Tests that JSON values which JSONB cannot store are replaced, and that all other values stay unchanged."""

import json

import pytest

from taskquorum_server.mirror.storable import storable_json

from .conftest import Database


@pytest.mark.parametrize("number", ["1e131072", "-1.5E+999999999999", "1e-16384", "0." + "1" * 16384, "1" * 131073])
def test_a_number_out_of_range_is_quoted(number: str) -> None:
    assert storable_json(f'{{"a":[{number},1]}}') == f'{{"a":["{number}",1]}}'


@pytest.mark.parametrize("text", ["1e131071", "-1e-16383", '{"1e999999":"\\"1e999999"}', "[0,-1.5e3,true,null]"])
def test_storable_json_is_left_unchanged(text: str) -> None:
    json.loads(text)
    assert storable_json(text) == text


async def test_a_nul_character_is_replaced(database: Database) -> None:
    import asyncpg

    text = r'{"a\u0000": ["\\u0000", "\\\u0000\n\u00e9"]}'
    with pytest.raises(asyncpg.UntranslatableCharacterError):
        await database.session.fetchval("SELECT $1::jsonb", text)
    assert json.loads(storable_json(text)) == {"a\ufffd": ["\\u0000", "\\\ufffd\né"]}
    await database.session.fetchval("SELECT $1::jsonb", storable_json(text))
