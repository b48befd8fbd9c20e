"""The judge of the suite `locks` can fail: an effect that comes after one under a newer token is too late."""

from pathlib import Path

import pytest

from trust.suite import Violation
from trust.suites.locks import Resource


def test_effects_in_the_order_of_tokens_are_good(tmp_path: Path) -> None:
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
