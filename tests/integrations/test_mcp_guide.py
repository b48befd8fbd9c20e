"""Follows the first section of the MCP guide as printed, including `taskquorum dev` and both client configurations.

`tests/manual/test_model_pages.py` runs the rest of the page.
"""

import asyncio
import json
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import pytest

from tests.manual.pages import Command, matches, read_blocks
from tests.support.checkout import ROOT
from tests.support.cluster import Node
from tests.support.seaweedfs import is_isolated, isolated
from tests.support.waiting import until

GUIDE: Final = ROOT / "docs" / "integrations" / "mcp.md"
TIMEOUT_S: Final = 300.0


async def run_sum(server: dict[str, Any], path: str) -> Any:
    """Does what a desktop client does with an entry of its configuration."""
    import mcp

    target = server.get("url") or mcp.StdioServerParameters(command=server["command"], args=server["args"], env={"PATH": path})
    async with asyncio.timeout(TIMEOUT_S), mcp.Client(target) as client:
        assert "run_task" in [tool.name for tool in (await client.list_tools()).tools]
        return (await client.call_tool("run_task", {"task_type": "sum", "data": [1, 2, 3]})).structured_content.get("result")


def follow_guide(folder: Path) -> None:
    start, over_http, over_stdio, program, output = read_blocks(GUIDE)[:5]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TASKQUORUM_")}
    environment["PATH"] = path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    first_node = Node("node-1", 8080, [], Path(os.devnull))

    def has_agents() -> bool:
        response = first_node.try_call("GET", "/agents")
        return response is not None and response.status == 200 and bool(response.body["items"])

    dev = Command(shlex.split(start.code), folder, environment, folder / "dev")
    try:
        until(lambda: dev.process.poll() is not None or has_agents(), "the cluster has agents", TIMEOUT_S)
        assert dev.process.poll() is None, dev.describe()
        printed = subprocess.check_output(["python", "-c", program.code], env=environment, text=True, timeout=TIMEOUT_S)
        assert matches(output.code, printed), printed
        for block in (over_http, over_stdio):
            assert asyncio.run(run_sum(json.loads(block.code)["mcpServers"]["taskquorum"], path)) == 6, block.code
    finally:
        dev.process.send_signal(signal.SIGINT)
        dev.wait()


@pytest.mark.cluster
@pytest.mark.timeout(400)
def test_the_first_steps_of_the_guide_run_a_task(tmp_path: Path) -> None:
    """The guide uses fixed ports, so it gets a network namespace of its own."""
    command = isolated([sys.executable, "-m", "tests.integrations.test_mcp_guide", str(tmp_path)])
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=380, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


if __name__ == "__main__":
    assert is_isolated(), "this program needs its own network namespace. Run it with pytest."
    follow_guide(Path(sys.argv[1]))
