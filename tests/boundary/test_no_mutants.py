"""Tests that the wheel contains none of the deliberate bugs from `rust/testing/mutant`, and that their Cargo feature is off."""

import re
import tomllib
from pathlib import Path

import taskquorum_server._native as native

ROOT = Path(__file__).resolve().parents[2]
NAMES = re.findall(r'^    mutant\("([a-z-]+)"', (ROOT / "rust/testing/mutant/src/list.rs").read_text(), re.MULTILINE)


def test_the_extension_contains_no_mutant_names() -> None:
    assert len(NAMES) >= 22, "the list of mutants could not be parsed"
    library = Path(native.__file__).read_bytes()
    assert b"atomic_flush" in library or b"rocksdb" in library, "the file does not look like the compiled extension"
    assert [name for name in NAMES if name.encode() in library] == []


def test_only_the_mutants_workspace_turns_the_feature_on() -> None:
    manifests = [ROOT / "Cargo.toml", *(ROOT / "rust").rglob("Cargo.toml")]
    for manifest in manifests:
        table = tomllib.loads(manifest.read_text())
        kinds = (table, table.get("workspace", {}))
        tables = [kind.get(key, {}) for kind in kinds for key in ("dependencies", "dev-dependencies", "build-dependencies")]
        named = [t["mutant"] for t in tables if "mutant" in t]
        assert not [d for d in named if d.get("features")], f"{manifest} enables the mutants feature"
        assert manifest.parent.name == "mutant" or "mutants" not in table.get("features", {}), manifest
