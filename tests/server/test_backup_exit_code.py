"""Tests the exit code of `taskquorum backup` for a backup that lacks a blob."""

import pytest
import typer
from typer.testing import CliRunner

from taskquorum_server.cli.backup import register

LOST = [{"sha256": "0" * 64, "tenant": "default", "bytes": 1}]


@pytest.mark.parametrize(
    ("lost", "flags", "code"), [(LOST, [], 1), (LOST, ["--require-complete"], 1), (LOST, ["--allow-incomplete"], 0), ([], [], 0)]
)
def test_a_lost_blob_is_a_failure_unless_it_is_allowed(monkeypatch, lost, flags, code):
    async def save(servers, path, *, rescue):
        return {"lost_blobs": lost}

    monkeypatch.setattr("taskquorum_server.tools.backup.save_backup", save)
    register(app := typer.Typer())
    assert CliRunner().invoke(app, ["backup", "file", "--json", *flags], catch_exceptions=False).exit_code == code
