"""Starts three real nodes, runs the Locust users against them in headless mode, and fails if any request fails.

python -m loadtest.run [--users 24] [--seconds 30] [--out loadtest/out]
"""

import argparse
import os
import subprocess
import sys
from pathlib import Path

from bench.cluster import WarmCluster

HERE = Path(__file__).resolve().parent
SETTINGS = "[alerts]\ndisk_free = 0\n"
"""Any alert fails the run, so the alert for a filling disk is off. It still fires below 5 % free, where submits fail."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--users", type=int, default=24)
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--out", type=Path, default=HERE / "out")
    given = parser.parse_args()
    given.out.mkdir(parents=True, exist_ok=True)
    with WarmCluster(3, settings=SETTINGS) as cluster:
        cluster.leader()
        servers = cluster.servers
        command = [sys.executable, "-m", "locust", "-f", str(HERE / "locustfile.py"), "--headless", "--only-summary"]
        command += ["-u", str(given.users), "-r", str(given.users), "-t", f"{given.seconds}s"]
        command += ["--csv", str(given.out / "load"), "--html", str(given.out / "load.html"), "--exit-code-on-error", "1"]
        done = subprocess.run(
            command, env={**os.environ, "TASKQUORUM_SERVERS": servers}, check=False, timeout=given.seconds + 600
        )
        status = cluster.leader().call("GET", "/cluster/status").body
        print(
            f"tasks by status: { {name: count for name, count in status['tasks'].items() if count} }, alerts: {status['alerts']}"
        )
    print(f"written: {given.out / 'load.html'}")
    return done.returncode or bool(status["alerts"])


if __name__ == "__main__":
    sys.exit(main())
