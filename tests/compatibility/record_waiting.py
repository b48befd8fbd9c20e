"""Saves tasks that wait on the previous release in tests/golden/waiting: `python -m tests.compatibility.record_waiting`.

The archive holds the node's directory, a backup, the ids of the tasks and the calls that they have paid for.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.compatibility.waiting_tasks import tasks_on
from tests.support.archives import pack
from tests.support.checkout import ROOT
from tools.earlier_versions import PREVIOUS

TEN_YEARS_MS = 315_360_000_000


def record(version: str) -> None:
    with tempfile.TemporaryDirectory() as scratch, tasks_on(version, Path(scratch)) as tasks:
        node = tasks.cluster.leader()
        folder = tasks.cluster.directory
        assert node.call("PUT", "/settings", {"retention": {"tasks_ms": TEN_YEARS_MS}}).status == 201
        tasks.leave_waiting(version)
        backup = [sys.executable, "-m", "taskquorum", "backup", str(folder / "backup.tqb"), "--server", node.url]
        subprocess.run(backup, check=True, timeout=60)
        node.kill()
        (folder / "submitted.json").write_text(json.dumps(tasks.submitted))
        (folder / "bill").write_text(tasks.bill.read_text())
        pack(ROOT / "tests/golden/waiting" / f"{version}.tar.gz", folder, node.name, "backup.tqb", "submitted.json", "bill")


if __name__ == "__main__":
    record(PREVIOUS)
