"""The Python examples of the README, and of the pages about clients and tasks, as programs that somebody copies.

The agent is the one that `taskquorum dev` starts; the README brings its own.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from testkit.cluster import Cluster

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[2]


def examples(page: str, cluster: Cluster) -> list[str]:
    """The Python blocks of a page, with a node of this cluster in place of the one that they name."""
    blocks = re.findall(r"^```python\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    return [block.replace("http://127.0.0.1:8080", cluster.follower().url) for block in blocks]


def printed_by(program: str) -> str:
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


@pytest.fixture(scope="module")
def agent(shared: Cluster) -> Iterator[None]:
    command = [sys.executable, "-m", "taskquorum", "agent", "taskquorum.demo.basic:agent", "--slots", "8"]
    with subprocess.Popen([*command, "--server", shared.follower().url]) as process:
        yield
        process.terminate()


def test_readme(shared: Cluster) -> None:
    agent, client = examples("README.md", shared)
    with subprocess.Popen([sys.executable, "-c", agent]) as process:
        try:
            assert printed_by(client) == "{'text': '…'}\n"
        finally:
            process.terminate()


@pytest.mark.usefixtures("agent")
@pytest.mark.parametrize(
    ("page", "printed"),
    [("quickstart", "{'hello': 'world'}\n"), ("tasks", "completed 7\n"), ("client", "{'url': '…'}\n")],
)
def test_page(shared: Cluster, page: str, printed: str) -> None:
    assert printed_by("\n".join(examples(f"docs/{page}.md", shared))) == printed
