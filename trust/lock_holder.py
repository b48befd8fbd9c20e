"""A holder of a lock in a process of its own, for suites that stop it: it writes to a resource while it holds the lock.

    python -m trust.lock_holder --servers URL,URL --id NAME --lock NAME --directory DIR

Each hold is a few effects, one after the other. Each effect is written twice: to `guarded`, behind a fence that refuses old
tokens, and to `plain`, which takes whatever comes. It never asks whether it still holds the lock: a process that stood still
cannot know that it should. A line is `TOKEN NAME`; what the fence refused goes to `refused`.
"""

import argparse
import os
import time
from pathlib import Path

from taskquorum import Client, Fence, LockLost, StaleToken
from taskquorum.common.process import die_with_parent

TTL_S = 0.4
EFFECTS = 20
# Between two effects: the process is stopped here, most of the time.
EFFECT_S = 0.005


def append(path: Path, line: str) -> None:
    """One write, so that lines of several processes do not mix."""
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
    """One effect, on both sides of the fence."""
    line = f"{token} {name}\n"
    append(directory / "plain", line)
    try:
        with fence.guard(token):
            append(directory / "guarded", line)
    except StaleToken:
        append(directory / "refused", line)


if __name__ == "__main__":
    main()
