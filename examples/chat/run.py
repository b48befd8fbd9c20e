"""Starts the support assistant: `python examples/chat/run.py`. It needs `taskquorum[openai]` and Node.js 22.18 or newer.

| Variable | Effect |
|---|---|
| CHAT_MODEL | Uses this real model, with OPENAI_API_KEY and OPENAI_BASE_URL, instead of the scripted one. |
| CHAT_BUDGET | Each customer's monthly budget. The default is `0.50 USD`. |
| TASKQUORUM_SERVER | Uses this cluster instead of a temporary one. |
| PORT | The port of the page. The default is 8000. |
"""

import importlib.util
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from scripted_model import scripted_model

from taskquorum import Client
from taskquorum.testing import LocalCluster

HERE = Path(__file__).resolve().parent
SDK = HERE.parents[1] / "typescript"


def check_tools() -> None:
    if importlib.util.find_spec("openai") is None:
        sys.exit("The example needs the openai package. Run: pip install openai")
    has_types = ["node", "--eval", "process.exit(process.features.typescript ? 0 : 1)"]
    if not shutil.which("node") or subprocess.run(has_types, check=False).returncode:
        sys.exit("The example needs Node.js 22.18 or newer on the PATH.")
    if os.environ.get("CHAT_MODEL") and not os.environ.get("OPENAI_API_KEY"):
        sys.exit("CHAT_MODEL needs OPENAI_API_KEY too. For a local server, set it to any text, and set OPENAI_BASE_URL.")


def build() -> None:
    """Builds the checkout's TypeScript SDK, and the page."""
    for folder in (SDK, HERE):
        if not (folder / "node_modules").exists():
            subprocess.run(["npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts"], cwd=folder, check=True)
        subprocess.run(["npm", "run", "--silent", "build"], cwd=folder, check=True)


def main() -> None:
    check_tools()
    build()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        servers = os.environ.get("TASKQUORUM_SERVER") or stack.enter_context(LocalCluster()).url
        environment = os.environ | {"TASKQUORUM_SERVER": servers}
        if not os.environ.get("CHAT_MODEL"):
            environment |= stack.enter_context(scripted_model())
        with Client(servers) as client:
            client.put_budget("support", each={"money": os.environ.get("CHAT_BUDGET", "0.50 USD")}, period="month")
        print(f"The dashboard is at {servers.split(',')[0]}/ui/", flush=True)
        processes = []
        for command in ([sys.executable, "agent.py"], ["node", "server.ts"]):
            processes.append(stack.enter_context(subprocess.Popen(command, cwd=HERE, env=environment)))
            stack.callback(processes[-1].terminate)
        while all(process.poll() is None for process in processes):
            time.sleep(0.2)
        sys.exit("The agent or the web server has ended. Its output is above.")


if __name__ == "__main__":
    main()
