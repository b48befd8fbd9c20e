"""Tests that the locked packages can be installed on the oldest supported Python."""

from importlib.metadata import distributions
from pathlib import Path

from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

REQUIREMENTS = Path(__file__).parents[2] / "tools" / "requirements"


def test_no_locked_package_needs_a_later_patch_release():
    pins = {line for file in REQUIREMENTS.glob("*.txt") for line in file.read_text().splitlines()}
    locked = [one for one in distributions() if f"{canonicalize_name(one.name)}=={one.version}" in pins]
    assert locked
    assert [one.name for one in locked if "3.14.0" not in SpecifierSet(one.metadata.get("Requires-Python", ""))] == []
