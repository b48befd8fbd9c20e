"""`taskquorum demo` and `taskquorum dev` as a new user runs them, over real nodes."""

import subprocess
import sys
from pathlib import Path

import orjson
import pytest

from bench.first_start import NODE_MB_MAX, measure


@pytest.mark.parametrize("faults", [True, False])
def test_the_demo_pays_each_call_once(tmp_path: Path, faults: bool) -> None:
    command = [sys.executable, "-m", "taskquorum", "demo", "--files", "8", "--json", "--faults" if faults else "--no-faults"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    summary = orjson.loads(done.stdout)
    bill = summary["provider"]
    assert bill["charges"] == bill["calls_needed"] == 40
    if faults:
        assert summary["leader_recovery_s"] > 0 and summary["duplicates_refused"] >= 1
        assert bill["spared_by_checkpoints"] >= 3 and bill["answered_by_key"] >= 1
    else:
        assert (bill["requests"], summary["tasks_moved"]) == (40, 0)
    assert "nothing was paid twice" in (tmp_path / "report.html").read_text()


async def test_one_development_node_completes_a_task_within_its_memory() -> None:
    assert (await measure(["--nodes", "1", "--agents", "1"])).node_mb <= NODE_MB_MAX
