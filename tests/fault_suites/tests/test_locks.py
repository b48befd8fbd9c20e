"""Tests that the checks of the `locks` suite detect writes with stale or shared tokens."""

from pathlib import Path

import pytest

from tests.fault_suites.suite import Violation
from tests.fault_suites.suites.locks import Resource


def test_writes_in_token_order_pass(tmp_path: Path) -> None:
    (tmp_path / "guarded").write_text("3 a\n3 a\n5 b\n5 b\n9 a\n7")
    Resource(tmp_path).judge()


def test_two_holders_with_one_token_are_a_violation(tmp_path: Path) -> None:
    (tmp_path / "guarded").write_text("3 a\n3 b\n")
    with pytest.raises(Violation, match="one token"):
        Resource(tmp_path).judge()


def test_an_effect_under_an_older_token_is_a_violation(tmp_path: Path) -> None:
    resource = Resource(tmp_path)
    (tmp_path / "guarded").write_text("3 a\n5 b\n")
    resource.judge()
    with (tmp_path / "guarded").open("a") as file:
        file.write("3 a\n")
    with pytest.raises(Violation, match="1 effects were accepted"):
        resource.judge()
