"""Runs the tests of chat turns in typescript/test/turns, whose agents need this folder's network namespace."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tools.earlier_versions import PREVIOUS

PACKAGE = Path(__file__).parents[2] / "typescript"
IS_INSTALLED = shutil.which("node") and (PACKAGE / "node_modules").exists()
ADAPTERS = "ai-sdk,pydantic-ai,openai-agents,langchain,chat-loop"
OTHER_APIS = "responses-loop,anthropic-loop"


pytestmark = [
    pytest.mark.cluster,
    pytest.mark.external,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not IS_INSTALLED, reason="these tests need Node.js and its packages. Run `make test-external`."),
]


def run_file(name, **variables):
    command = ["node", "--test", "--test-reporter=spec", "--test-force-exit", f"test/turns/{name}.test.ts"]
    environment = {**os.environ, "PYTHON": sys.executable, **variables}
    done = subprocess.run(command, cwd=PACKAGE, env=environment, capture_output=True, text=True, timeout=540, check=False)
    assert done.returncode == 0, (done.stdout + done.stderr)[-20_000:]


@pytest.mark.parametrize(
    ("name", "adapters"),
    [
        pytest.param("rules", ADAPTERS, id="rules"),
        pytest.param("rules", OTHER_APIS, id="rules-other-apis"),
        pytest.param("kills", ADAPTERS, id="kills"),
        pytest.param("kills", OTHER_APIS, id="kills-other-apis"),
        pytest.param("guide", "", id="guide"),
    ],
)
def test_chat_turns(name, adapters):
    run_file(name, ADAPTERS=adapters)


def test_generated_conversations():
    run_file("histories", SEEDS="0-1")


@pytest.mark.parametrize("adapter", f"{ADAPTERS},{OTHER_APIS}".split(","))
def test_more_generated_conversations(adapter):
    run_file("histories", SEEDS="2-19", ADAPTERS=adapter)


def test_a_turn_of_the_previous_release_resumes():
    if subprocess.run(["git", "cat-file", "-e", PREVIOUS], cwd=PACKAGE, capture_output=True, check=False).returncode:
        pytest.skip("this test needs the git history")
    run_file("upgrade", PREVIOUS_COMMIT=PREVIOUS)
