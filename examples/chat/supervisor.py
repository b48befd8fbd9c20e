"""Runs the agent and the web server, and kills and restarts the agent when a visitor asks for it."""

import os
import select
import subprocess

POLL_S = 0.2


def supervise(agent_command: list[str], server_command: list[str], environment: dict[str, str], can_kill: bool) -> None:
    """Returns when either process ends by itself. With `can_kill`, the web server can request a kill by writing to a pipe."""
    reader, writer = os.pipe()
    server_environment = environment | {"CHAT_KILL_FD": str(writer) if can_kill else ""}
    server = subprocess.Popen(server_command, env=server_environment, pass_fds=[writer] if can_kill else [])
    agent = subprocess.Popen(agent_command, env=environment)
    try:
        while agent.poll() is None and server.poll() is None:
            if wait_for_request(reader):
                agent.kill()
                agent.wait()
                print(f"Killed the agent (process {agent.pid}). Starting a new one.", flush=True)
                agent = subprocess.Popen(agent_command, env=environment)
    finally:
        for process in (server, agent):
            process.terminate()
            process.wait()
        os.close(reader)
        os.close(writer)


def wait_for_request(reader: int) -> bool:
    readable, _, _ = select.select([reader], [], [], POLL_S)
    return bool(readable and os.read(reader, 4096))
