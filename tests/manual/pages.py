"""Reads the code blocks of a manual page and runs them exactly as a reader would.

The language of a block decides what happens to it:

* A block with a title, such as `python title="agent.py"`, is saved under that name. A later block must use the file.
* A `python` block without a title runs as a program of its own.
* An `sh` block runs in bash. Its variables carry over to later blocks.
* A `text` block is the expected standard output of the block that ran last. `...` matches any text.

A comment of the form `<!-- test: INSTRUCTION -->` on the line before a block gives the test an instruction:

* `background`: The block starts an agent in another terminal. The test continues once the agent has registered.
* `start FILE`: Runs `python FILE` in the same way before the block.
* `stop`: Stops the background agents before the block, as Ctrl-C does.
* `background output`: The `text` block is the output of the latest background agent. The test waits for it.
* `repeat`: The command depends on something that a reader would wait for, so it is repeated until it succeeds.
* `skip, because REASON`: The block is not run. Python blocks cannot be skipped.

The pages in `MODEL_PAGES` run in a network namespace that has only loopback. Their model clients reach the fake provider of
`tests/integrations` through `OPENAI_BASE_URL` and `ANTHROPIC_BASE_URL`.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.support.cluster import Node
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
MODEL_PAGES = [
    "docs/guides/fleets.md",
    "docs/guides/model-calls.md",
    "docs/reference/model-calls.md",
    *sorted(page.relative_to(ROOT).as_posix() for page in ROOT.glob("docs/integrations/**/*.md")),
]
TIMEOUT_S = 90.0
REPEAT_PAUSE_S = 0.2

_BLOCK = re.compile(
    r'^(?:<!-- test: (?P<instruction>[^\n]+) -->\n)?```(?P<language>\w*)(?: title="(?P<title>[^"]+)")?\n(?P<code>.*?)^```$',
    re.MULTILINE | re.DOTALL,
)
_INSTRUCTION = re.compile(r"|background|start \S+|stop|background output|repeat|skip, because .+")
_ONLY_DISPLAYED = ("json", "mermaid")


@dataclass(frozen=True)
class Block:
    """A fenced code block. `place` is its page and line number."""

    place: str
    language: str
    title: str
    instruction: str
    code: str


def read_blocks(page: Path) -> list[Block]:
    """Returns the code blocks of a page in order."""
    text, blocks = page.read_text(encoding="utf-8"), []
    for found in _BLOCK.finditer(text):
        line = text.count("\n", 0, found.start("language")) + 1
        blocks.append(Block(f"{page.name}:{line}", **found.groupdict("")))
    return blocks


def find_unchecked(page: Path) -> list[str]:
    """Returns a message for each block or instruction of a page that `Reader` would not run."""
    text, blocks, problems = page.read_text(encoding="utf-8"), read_blocks(page), []
    if len(re.findall(r"^\s*```", text, re.MULTILINE)) != 2 * len(blocks):
        problems.append(f"{page.name}: a code block is indented or has options other than a title")
    if text.count("<!-- test:") != sum(bool(block.instruction) for block in blocks):
        problems.append(f"{page.name}: a test comment is not on the line before a code block")
    for index, block in enumerate(blocks):
        if not _INSTRUCTION.fullmatch(block.instruction):
            problems.append(f"{block.place}: unknown instruction {block.instruction!r}")
        elif block.instruction.startswith("skip"):
            if block.language == "python":
                problems.append(f"{block.place}: Python blocks cannot be skipped")
        elif block.title:
            if not _is_used(block.title, blocks[index + 1 :]):
                problems.append(f"{block.place}: no later block runs or imports {block.title}")
        elif block.language not in ("python", "sh", "text", *_ONLY_DISPLAYED):
            problems.append(f"{block.place}: a {block.language!r} block needs a title or a reason to skip it")
    return problems


def _is_used(name: str, later: list[Block]) -> bool:
    """Returns whether a later block names the file, imports it, or names it as a module."""
    module = re.escape(Path(name).stem)
    use = re.compile(rf'(?<!\w){re.escape(name)}|^(from|import) {module}\b|\b{module}:\w|="{module}"', re.MULTILINE)
    return any(use.search(f"{block.instruction}\n{block.code}") for block in later if not block.instruction.startswith("skip"))


def matches(expected: str, output: str) -> bool:
    """Compares output with a `text` block, ignoring white space at the ends of lines."""
    expected, output = ("\n".join(line.rstrip() for line in text.strip().splitlines()) for text in (expected, output))
    return re.fullmatch(".*".join(map(re.escape, expected.split("..."))), output, re.DOTALL) is not None


class Command:
    """A process in a group of its own, so that its children can be ended with it."""

    def __init__(self, arguments: list[str], folder: Path, environment: Mapping[str, str], log: Path) -> None:
        self._stdout, self._stderr = log.with_suffix(".out"), log.with_suffix(".err")
        with self._stdout.open("wb") as stdout, self._stderr.open("wb") as stderr:
            self.process = subprocess.Popen(
                arguments, cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, process_group=0
            )

    @property
    def output(self) -> str:
        return self._stdout.read_text(errors="replace")

    def describe(self) -> str:
        return f"--- stdout\n{self.output[-3000:]}\n--- stderr\n{self._stderr.read_text(errors='replace')[-3000:]}"

    def wait(self) -> bool:
        """Returns whether the process succeeded. Kills it if it takes too long."""
        try:
            return self.process.wait(TIMEOUT_S) == 0
        except subprocess.TimeoutExpired:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait(timeout=120)
            return False

    def stop(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGTERM)
            self.wait()


class Reader:
    """Follows one page in an empty directory. Call `stop_agents` afterwards."""

    def __init__(self, node: Node, folder: Path, environment: Mapping[str, str]) -> None:
        self._node = node
        self._folder, self._logs = folder / "work", folder / "logs"
        self._folder.mkdir()
        self._logs.mkdir()
        self._environment = {
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PYTHONUNBUFFERED": "1",
            "NO_PROXY": "127.0.0.1,localhost",
            "no_proxy": "127.0.0.1,localhost",
            # The quick start exports a list of addresses, so every page must work with one.
            "TASKQUORUM_SERVER": f"{node.url},{node.url}",
            **environment,
        }
        self._agents: list[Command] = []
        self._commands: list[Command] = []

    def follow(self, page: Path) -> None:
        """Runs the blocks of a page. Raises AssertionError at the first one that fails or prints something else."""
        output = ""
        for block in read_blocks(page):
            if block.instruction.startswith("skip"):
                continue
            if block.instruction == "stop":
                self.stop_agents()
            elif block.instruction.startswith("start "):
                self._start_agent(block, f"python {block.instruction.removeprefix('start ')}")

            if block.title:
                (self._folder / block.title).write_text(block.code, encoding="utf-8")
            elif block.instruction == "background":
                self._start_agent(block, block.code)
            elif block.instruction == "background output":
                self._wait_for_agent_output(block)
            elif block.language == "text":
                assert matches(block.code, output), self._failure(block, f"the output was:\n{output}")
            elif block.language not in _ONLY_DISPLAYED:
                output = self._run(block)

    def stop_agents(self) -> None:
        while self._agents:
            self._agents.pop().stop()

    def _start(self, arguments: list[str]) -> Command:
        self._commands.append(Command(arguments, self._folder, self._environment, self._logs / str(len(self._commands))))
        return self._commands[-1]

    def _run(self, block: Block) -> str:
        """Runs a block in the foreground and returns its output."""
        variables = self._logs / "variables"
        if block.language == "python":
            (self._folder / "main.py").write_text(block.code, encoding="utf-8")
            script = "python main.py\n"
        else:
            script = block.code
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            command = self._start(["bash", "-aeo", "pipefail", "-c", f'{script}env -0 > "$0"', str(variables)])
            try:
                if command.wait():
                    break
            finally:
                command.stop()
            assert block.instruction == "repeat" and time.monotonic() < deadline, self._failure(block, command.describe())
            time.sleep(REPEAT_PAUSE_S)
        self._environment = dict(item.split("=", 1) for item in variables.read_text().split("\0") if item)
        return command.output

    def _start_agent(self, block: Block, script: str) -> None:
        before = self._agent_ids()
        agent = self._start(["bash", "-c", script.strip()])
        self._agents.append(agent)
        with contextlib.suppress(TimeoutError):
            until(lambda: agent.process.poll() is not None or self._agent_ids() - before, "the agent registers", TIMEOUT_S)
        assert self._agent_ids() - before, self._failure(block, "the agent did not register")

    def _agent_ids(self) -> set[str]:
        return {agent["agent_id"] for agent in self._node.call("GET", "/agents?limit=1000", timeout_s=TIMEOUT_S).body["items"]}

    def _wait_for_agent_output(self, block: Block) -> None:
        agent = self._agents[-1]
        with contextlib.suppress(TimeoutError):
            until(lambda: matches(block.code, agent.output), "the agent prints the expected text", TIMEOUT_S)
        assert matches(block.code, agent.output), self._failure(block, "the agent printed something else")

    def _failure(self, block: Block, reason: str) -> str:
        agents = "".join(f"\n=== background agent\n{agent.describe()}" for agent in self._agents)
        return f"{block.place}:\n{block.code}\n{reason}{agents}"
