"""Starts three real nodes, runs the Locust users against them, and fails if a target is missed or a request fails.

python -m loadtest.run [--users 24] [--seconds 30] [--out loadtest/out]
"""

import argparse
import json
import os
import subprocess
import sys
from pathlib import Path

from bench.cluster import WarmCluster
from loadtest.summary import Summary

HERE = Path(__file__).resolve().parent
SETTINGS = "[alerts]\ndisk_free = 0\n"
"""Any alert fails the run, so the alert for a filling disk is off. It still fires below 5 % free, where submits fail."""
USERS = 24


def run_locust(servers: str, users: int, seconds: int, out: Path, *, is_quiet: bool = False) -> Summary:
    """Runs Locust without its web interface, and writes its reports to `out`. With `is_quiet`, its output goes there too."""
    out.mkdir(parents=True, exist_ok=True)
    summary = out / "summary.json"
    summary.unlink(missing_ok=True)
    command = [sys.executable, "-m", "locust", "-f", str(HERE / "locustfile.py"), "--headless", "--only-summary", "-H", servers]
    command += ["-u", str(users), "-r", str(users), "-t", f"{seconds}s", "--summary-file", str(summary), "--keep-tasks"]
    command += ["--csv", str(out / "load"), "--html", str(out / "load.html")]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TASKQUORUM_")}
    with (out / "locust.log").open("w") as log:
        output = log if is_quiet else None
        subprocess.run(command, env=environment, stdout=output, stderr=output, check=False, timeout=seconds + 600)
    if not summary.exists():
        raise RuntimeError(f"Locust has ended without a result. See its output, or {out / 'locust.log'}")
    return Summary(**json.loads(summary.read_text()))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--users", type=int, default=USERS)
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--out", type=Path, default=HERE / "out")
    given = parser.parse_args()
    with WarmCluster(3, settings=SETTINGS) as cluster:
        summary = run_locust(cluster.servers, given.users, given.seconds, given.out)
        alerts = cluster.leader().call("GET", "/cluster/status").body["alerts"]
    for alert in alerts:
        print(f"MISSED  The cluster has raised the alert {alert['name']}: {alert['summary']}")
    print(f"written: {given.out / 'load.html'}")
    return 0 if summary.is_met and not alerts else 1


if __name__ == "__main__":
    sys.exit(main())
