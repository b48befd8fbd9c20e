"""The manual's figures are those that the benchmarks have stored."""

import re

from bench.figures import pages, results
from bench.figures.catalog import BENCHMARKS
from bench.figures.tables import TABLES


def test_the_tables_show_the_stored_results():
    for path, text in pages.regenerated().items():
        assert path.read_text() == text, f"{path}: run `python -m bench.figures --tables`"


def test_each_table_stands_once():
    used = [name for text in pages.regenerated().values() for name in re.findall(r"<!-- figures: (\w+)", text)]
    assert sorted(used) == sorted(TABLES)


def test_each_published_benchmark_has_a_result_of_its_command_from_a_commit():
    published = {name: one.command for name, one in BENCHMARKS.items() if one.is_published}
    stored = {path.stem: results.load(path.stem) for path in results.FOLDER.glob("*.json")}
    assert {name: result["command"] for name, result in stored.items()} == published
    assert all(re.fullmatch(r"[0-9a-f]{7,40}", result["commit"]) for result in stored.values())
