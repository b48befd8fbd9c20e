"""Starts the support assistant: `python examples/chat/run.py [--agent python|typescript]`.

It needs Node.js 26 or newer. The Python agent also needs `taskquorum[pydantic-ai,openai]`.

| Variable | Effect |
|---|---|
| CHAT_MODEL | Uses this real model, with OPENAI_API_KEY and OPENAI_BASE_URL, instead of the scripted one. |
| CHAT_PRICE | The price of a million input and output tokens, such as `0.5,2`, for a model without a known price. |
| CHAT_BUDGET | Each customer's monthly budget. The default is `0.50 USD`. |
| CHAT_VERSION | The agent's version. The default is 1. |
| TASKQUORUM_SERVER | Uses this cluster instead of a temporary one. |
| PORT | The port of the page. The default is 8000. |
"""

import argparse
import importlib.util
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

from scripted_model import scripted_model
from supervisor import supervise

from taskquorum import Client
from taskquorum.testing import LocalCluster

HERE = Path(__file__).resolve().parent
SDK = HERE.parents[1] / "typescript"
AGENTS = {"python": [sys.executable, str(HERE / "agent.py")], "typescript": ["node", str(HERE / "agent.ts")]}
SERVER = ["node", str(HERE / "server.ts")]


def check_setup(language: str) -> None:
    has_packages = all(importlib.util.find_spec(name) for name in ("pydantic_ai", "openai"))
    if language == "python" and not has_packages:
        sys.exit("The Python agent needs Pydantic AI and openai. Run: pip install 'pydantic-ai-slim[openai]'")
    has_types = ["node", "--eval", "process.exit(process.features.typescript ? 0 : 1)"]
    if not shutil.which("node") or subprocess.run(has_types, check=False).returncode:
        sys.exit("The example needs Node.js 26 or newer on the PATH.")
    if os.environ.get("CHAT_MODEL") and not os.environ.get("OPENAI_API_KEY"):
        sys.exit("CHAT_MODEL needs OPENAI_API_KEY too. For a local server, set it to any text, and set OPENAI_BASE_URL.")
    price = os.environ.get("CHAT_PRICE")
    if price and not re.fullmatch(r"\d*\.?\d+, ?\d*\.?\d+", price):
        sys.exit(f"CHAT_PRICE must be the prices of a million input and output tokens, such as 0.5,2, got {price!r}.")


def is_outdated(output: Path, *sources: Path) -> bool:
    return not output.exists() or any(source.stat().st_mtime > output.stat().st_mtime for source in sources)


def build() -> None:
    """Builds the checkout's TypeScript SDK, and the page."""
    for folder in (SDK, HERE):
        if is_outdated(folder / "node_modules" / ".package-lock.json", folder / "package-lock.json"):
            subprocess.run(["npm", "ci", "--no-audit", "--no-fund", "--ignore-scripts"], cwd=folder, check=True)
    if is_outdated(SDK / "dist" / "index.js", *SDK.glob("src/**/*.ts")):
        subprocess.run(["npm", "run", "--silent", "build"], cwd=SDK, check=True)
    subprocess.run(["npm", "run", "--silent", "build"], cwd=HERE, check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--agent", choices=AGENTS, default="python", help="the agent's language (default: python)")
    language = parser.parse_args().agent
    check_setup(language)
    build()
    is_scripted = not os.environ.get("CHAT_MODEL")
    own_cluster = os.environ.get("TASKQUORUM_SERVER")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        servers = own_cluster or stack.enter_context(LocalCluster()).url
        environment = os.environ | {"TASKQUORUM_SERVER": servers}
        if is_scripted:
            environment |= stack.enter_context(scripted_model())
        with Client(servers) as client:
            client.put_budget("support", each={"money": os.environ.get("CHAT_BUDGET") or "0.50 USD"}, period="month")
        print(f"The dashboard is at {servers.split(',')[0]}/ui/", flush=True)
        supervise(AGENTS[language], SERVER, environment, can_kill=is_scripted and not own_cluster)
        sys.exit("The agent or the web server has ended. Its output is above.")


if __name__ == "__main__":
    main()
