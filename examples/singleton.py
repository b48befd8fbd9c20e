"""A job that runs only one copy at a time, however many copies you start.

Start a cluster with `taskquorum dev`, then run `python examples/singleton.py REPORT [--server URL]` several times at once.

The copies take turns holding the lock `report`, and each adds one line to the file REPORT. Writes are protected by a fencing
token, so a process that hangs and loses the lock cannot overwrite the next holder's line.
"""

import argparse
import sys
from pathlib import Path

from taskquorum import Client, Fence, StaleToken


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("report", type=Path)
    parser.add_argument("--server", default="http://127.0.0.1:8080")
    arguments = parser.parse_args()
    fence = Fence(arguments.report.with_suffix(".fence"))
    with Client(arguments.server) as client, client.lock("report", ttl=10) as lock:
        lines = arguments.report.read_text().splitlines() if arguments.report.exists() else []
        lines.append(f"line {len(lines) + 1}, written under token {lock.token}")
        try:
            with fence.guard(lock.token):
                arguments.report.write_text("\n".join(lines) + "\n")
        except StaleToken as error:
            print(f"nothing written: {error}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
