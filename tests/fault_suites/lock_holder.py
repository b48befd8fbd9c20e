"""A process that holds a lock and writes to a resource, for suites that pause it.

    python -m tests.fault_suites.lock_holder --servers URL,URL --id NAME --lock NAME --directory DIR

While it holds the lock, the process writes several `TOKEN NAME` lines. Each line goes to the file `plain` unconditionally, and to
the file `guarded` through a fence that rejects old tokens. Rejected lines go to `refused`. The process never checks whether it
still holds the lock, because it could be paused right after such a check.
"""

import argparse
import os
import time
from pathlib import Path

from taskquorum import Client, Fence, LockLost, StaleToken
from taskquorum.common.process import die_with_parent

TTL_S = 0.4
EFFECTS = 20
# Delay between two writes. The suite usually pauses the process during this delay.
EFFECT_S = 0.005


def append(path: Path, line: str) -> None:
    """Appends a line with a single write, so that lines from several processes are not interleaved."""
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    try:
        os.write(file, line.encode())
    finally:
        os.close(file)


def main() -> None:
    """Runs until SIGTERM."""
    die_with_parent()
    parser = argparse.ArgumentParser(description=main.__doc__)
    for name in ("servers", "id", "lock", "directory"):
        parser.add_argument(f"--{name}", required=True)
    arguments = parser.parse_args()
    directory = Path(arguments.directory)
    fence = Fence(directory / "fence")
    with Client(arguments.servers) as client:
        while True:
            try:
                with client.lock(arguments.lock, ttl=TTL_S, owner=arguments.id) as lock:
                    write(directory, fence, lock.token, arguments.id)
                    for _ in range(EFFECTS - 1):
                        time.sleep(EFFECT_S)
                        write(directory, fence, lock.token, arguments.id)
            except LockLost:
                continue


def write(directory: Path, fence: Fence, token: int, name: str) -> None:
    """Writes one line to both the unguarded file and the fenced file."""
    line = f"{token} {name}\n"
    append(directory / "plain", line)
    try:
        with fence.guard(token):
            append(directory / "guarded", line)
    except StaleToken:
        append(directory / "refused", line)


if __name__ == "__main__":
    main()
