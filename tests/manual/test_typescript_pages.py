"""Runs the TypeScript quick start as it is printed, against the SDK's sources, so that it needs no build."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.manual.pages import ROOT, TIMEOUT_S, Command, matches, read_blocks
from tests.support.cluster import Node


def node_runs_typescript() -> bool:
    probe = ["node", "--eval", "process.exit(process.features.typescript ? 0 : 1)"]
    return shutil.which("node") is not None and subprocess.run(probe, check=False, timeout=TIMEOUT_S).returncode == 0


@pytest.mark.cluster
@pytest.mark.timeout(400)
def test_the_quick_start_runs_as_printed(node: Node, tmp_path: Path) -> None:
    if not node_runs_typescript():
        pytest.skip("needs Node.js 26 or newer")
    blocks = read_blocks(ROOT / "docs/guides/typescript-agents.md")
    agent_file, client_file, expected = (block for block in blocks if Path(__file__).name in block.instruction)
    for block in (agent_file, client_file):
        (tmp_path / block.title).write_text(block.code, encoding="utf-8")
    # A package can import itself by its name, so the examples' imports reach the sources.
    exports = {".": "./src/index.ts", "./agent": "./src/agent/index.ts"}
    (tmp_path / "package.json").write_text(json.dumps({"name": "taskquorum", "exports": exports}))
    (tmp_path / "src").symlink_to(ROOT / "typescript/src")

    environment = {**os.environ, "TASKQUORUM_SERVER": node.url}
    agent = Command(["node", agent_file.title], tmp_path, environment, tmp_path / "agent")
    try:
        client = Command(["node", client_file.title], tmp_path, environment, tmp_path / "client")
        assert client.wait() and matches(expected.code, client.output), f"{client.describe()}\n{agent.describe()}"
    finally:
        agent.stop()
