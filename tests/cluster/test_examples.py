"""The programs in `examples/` do what they say, started as a reader would start them, against three real nodes."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from testkit.cluster import Cluster

pytestmark = pytest.mark.cluster

EXAMPLES = Path(__file__).parents[2] / "examples"
END_S = 120


def start(name: str, *arguments: object) -> "subprocess.Popen[str]":
    command = [sys.executable, str(EXAMPLES / name), *map(str, arguments)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def printed(example: "subprocess.Popen[str]") -> str:
    """What it printed, once it has ended well."""
    output, errors = example.communicate(timeout=END_S)
    assert example.returncode == 0, errors
    return output


def told(cluster: Cluster, name: str) -> Any:
    """What an example prints as JSON."""
    return json.loads(printed(start(name, cluster.servers)))


def test_a_singleton_job_runs_once_at_a_time(shared: Cluster, tmp_path: Path) -> None:
    """four start at once, at different nodes → four lines, none lost, in the order of their tokens"""
    report = tmp_path / "report"
    for job in [start("singleton.py", report, "--server", node.url) for node in [*shared.nodes.values(), shared.leader()]]:
        printed(job)
    found = re.findall(r"^line (\d+), written under token (\d+)$", report.read_text(), re.M)
    assert [int(line) for line, _ in found] == [1, 2, 3, 4]
    tokens = [int(token) for _, token in found]
    assert tokens == sorted(set(tokens))


def test_a_budgeted_fan_out_stops_in_time(shared: Cluster) -> None:
    survey = told(shared, "budgeted_fan_out.py")
    assert survey["answered"] + survey["stopped"] == 40
    # An answer costs 800 to 1,400 tokens, and none begins with less than 900 left.
    assert 6 <= survey["answered"] <= 12
    assert survey["limit"] - 900 < survey["spent"] <= survey["limit"]


def test_two_agents_edit_one_folder(shared: Cluster, tmp_path: Path) -> None:
    """Every edit of a file is in it once, though two agents with four slots each worked on both files."""
    output = printed(start("edit_folder.py", shared.leader().url, tmp_path))
    expected = sorted(["a heading for all", *(f"edit {number}" for number in range(6))])
    for file in ("intro.txt", "plan.txt"):
        assert sorted((tmp_path / file).read_text().splitlines()) == expected
    assert output.startswith("13 edits done, ")
    assert " 0 waited" not in output


def test_a_person_approves_a_payment(shared: Cluster) -> None:
    paid = {"paid": 200, "attempt": 2, "note": "as agreed"}
    assert told(shared, "human_approval.py") == {"question": "Pay 200 to supplier-7?", "refused": "/approved", **paid}


def test_a_deadline_is_negotiated(shared: Cluster) -> None:
    deal = told(shared, "negotiated_deadline.py")
    assert deal["bids"] == [[1, 2], [1, 9], [2, 2], [2, 9]]
    assert (deal["by"], deal["rounds"], deal["why"]) == ("slow", 2, "the cheapest that keeps the deadline")
