"""Runs each agent as a process of its own."""

import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent


class Fleet:
    """The running agents, whose working directory is the folder to migrate."""

    def __init__(self, folder: Path, environment: dict[str, str]) -> None:
        self._folder = folder
        self._environment = environment
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, agent_id: str, program: str, *arguments: str) -> None:
        command = [sys.executable, str(HERE / program), *arguments]
        environment = self._environment | {"TASKQUORUM_AGENT_ID": agent_id}
        self.processes[agent_id] = subprocess.Popen(command, cwd=self._folder, env=environment)

    def kill(self, agent_id: str) -> int:
        """Sends SIGKILL to the agent, and returns its process id."""
        process = self.processes.pop(agent_id)
        process.kill()
        process.wait()
        return process.pid

    def check_alive(self) -> None:
        for agent_id, process in self.processes.items():
            if process.poll() is not None:
                sys.exit(f"The agent {agent_id} has exited with the code {process.returncode}. Its output is above.")

    def close(self) -> None:
        for agent_id in list(self.processes):
            self.kill(agent_id)
