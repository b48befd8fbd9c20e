"""What JSONB does not hold becomes text that it does, and nothing else is touched."""

import json

import pytest

from taskquorum_server.mirror.numbers import quote_unstorable

from .conftest import Database


@pytest.mark.parametrize("number", ["1e131072", "-1.5E+999999999999", "1e-16384", "0." + "1" * 16384, "1" * 131073])
def test_a_number_out_of_range_is_quoted(number: str) -> None:
    assert quote_unstorable(f'{{"a":[{number},1]}}') == f'{{"a":["{number}",1]}}'


@pytest.mark.parametrize("text", ["1e131071", "-1e-16383", '{"1e999999":"\\"1e999999"}', "[0,-1.5e3,true,null]"])
def test_all_else_stays_as_it_is(text: str) -> None:
    json.loads(text)
    assert quote_unstorable(text) == text


async def test_a_nul_character_is_replaced(database: Database) -> None:
    import asyncpg

    text = r'{"a\u0000": ["\\u0000", "\\\u0000\n\u00e9"]}'
    with pytest.raises(asyncpg.UntranslatableCharacterError):
        await database.session.fetchval("SELECT $1::jsonb", text)
    assert json.loads(quote_unstorable(text)) == {"a\ufffd": ["\\u0000", "\\\ufffd\né"]}
    await database.session.fetchval("SELECT $1::jsonb", quote_unstorable(text))
