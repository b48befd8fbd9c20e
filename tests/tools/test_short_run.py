"""Checks which tests are left out of CI's short run for a commit (`make SHORT=1`)."""

import shutil

import pytest

from tests.previous_release.__main__ import is_unchanged
from tests.support.checkout import ROOT

LINES = (ROOT / "tests" / "slow_repeats.txt").read_text().splitlines()


@pytest.mark.parametrize("test", [line for line in LINES if line and not line.startswith("#")])
def test_a_slow_repeat_names_one_test(test):
    file, _, case = test.partition("::")
    function = case.partition("[")[0] or "test_"
    assert (ROOT / file).read_text().count(f"def {function}") == 1


def copy_into(release, file):
    copy = release / file
    copy.parent.mkdir(parents=True)
    (current,) = (ROOT / file).parent.rglob(copy.name)
    shutil.copy(current, copy)
    return copy


def test_a_test_of_the_previous_release_runs_once_it_is_edited_or_deleted(tmp_path):
    copy = copy_into(tmp_path, "tests/sdk/test_timers.py")
    assert is_unchanged("tests/sdk/test_timers.py", tmp_path)
    copy.write_text("assert the_old_result")
    assert not is_unchanged("tests/sdk/test_timers.py", tmp_path)
    copy.rename(copy.with_name("test_deleted.py"))
    assert not is_unchanged("tests/sdk/test_deleted.py", tmp_path)


def test_a_test_that_has_only_moved_into_a_folder_is_unchanged(tmp_path):
    copy_into(tmp_path, "tests/cluster/test_sessions.py")
    assert is_unchanged("tests/cluster/test_sessions.py", tmp_path)


@pytest.mark.parametrize("file", ["tests/manual/test_pages.py", "tests/cluster/programs/test_examples.py"])
def test_the_pages_and_examples_of_the_previous_release_always_run(tmp_path, file):
    copy_into(tmp_path, file)
    assert not is_unchanged(file, tmp_path)
