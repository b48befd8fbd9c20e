"""Tests the scheduling benchmark on generated workloads: its report format, and that its results depend on the policy."""

import json
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from bench.scheduling import ageing, fair, generate_openb, kernels, lublin, match, openb
from bench.scheduling.__main__ import main
from bench.scheduling.engine import waits_s
from bench.scheduling.generate_swf import trace
from bench.scheduling.page import lines, page
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.policy import Policy


@pytest.fixture
def swf(tmp_path: Path) -> Path:
    folder = tmp_path / "trace"
    folder.mkdir()
    (folder / "jobs.swf").write_text(trace(3, 1500, nodes=64))
    return folder


@pytest.mark.slow
def test_the_report_has_the_expected_format(swf: Path, tmp_path: Path) -> None:
    out, decisions = tmp_path / "out.json", tmp_path / "decisions.ndjson"
    assert main(["lublin", "--data", str(swf), "--json", str(out), "--decisions", str(decisions), "--starts", "0,400"]) == 0
    report = json.loads(out.read_text())
    assert set(report) == {
        "set", "commit", "constants_sha256", "machine", "simulated", "seeds", "rows", "summary", "marks", "skipped",
    }  # fmt: skip
    assert report["set"] == "lublin" and report["simulated"] is True
    row = report["rows"][0]
    assert set(row) == {"instance", "variant", "seed", "policy", "feasible", "value", "bound", "metric", "decide_ms"}
    assert set(report["marks"][0]) == {"id", "group", "value", "limit", "pass"}
    lines = [json.loads(line) for line in decisions.read_text().splitlines()]
    ours = [line for line in lines if line["policy"] == "ours" and line["variant"] == "exact-0"]
    assert len(ours) == lublin.JOBS and all(line["start"] <= line["end"] for line in ours)


@pytest.mark.parametrize("damage", ["", "; MaxNodes: many\n", "; MaxNodes: 4\n1 0 x\n", "; MaxNodes: 4\n1 0 0 5 9 0 0 9 5\n"])
def test_unreadable_input_exits_with_2_and_names_the_file(damage: str, tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    (tmp_path / "broken.swf").write_text(damage)
    assert main(["lublin", "--data", str(tmp_path), "--json", str(tmp_path / "out.json")]) == 2
    assert "broken.swf" in capsys.readouterr().err


def test_no_job_starts_early_and_the_machine_is_never_overfull() -> None:
    jobs, nodes = _jobs(5, 600)
    for order in (col.BY_AREA, col.BY_SUBMIT, col.BY_CHANCE):
        engine = lublin.simulate(jobs, nodes, Policy(order), told=True)
        assert waits_s(engine.tasks).min() >= 0
        changes = [(task.end_us, 0, -job.processors) for task, job in zip(engine.tasks, jobs, strict=True)]
        changes += [(task.start_us, 1, job.processors) for task, job in zip(engine.tasks, jobs, strict=True)]
        used = most = 0
        for _, _, change in sorted(changes):
            used += change
            most = max(most, used)
        assert most <= nodes


def test_the_policys_order_beats_fifo_and_random_order() -> None:
    """FIFO and random order both increase the slowdown, which shows that the benchmark measures the policy."""
    jobs, nodes = _jobs(7, 1024)
    ours, fifo, chance = (
        lublin.slowdown(lublin.simulate(jobs, nodes, Policy(order), told=True))
        for order in (col.BY_AREA, col.BY_SUBMIT, col.BY_CHANCE)
    )
    assert ours < 0.8 * fifo and ours < 0.8 * chance


@pytest.mark.slow
def test_the_ageing_curve_marks_the_constant_in_use(swf: Path, tmp_path: Path) -> None:
    """A larger ageing constant increases the longest wait. At the shipped constant, the result equals that of the real policy."""
    out = tmp_path / "ageing.json"
    assert main(["ageing", "--data", str(swf), "--json", str(out), "--starts", "0"]) == 0
    report = json.loads(out.read_text())
    jobs, nodes = lublin.read(swf / "jobs.swf")
    served = lublin.simulate(jobs[: lublin.JOBS], nodes, Policy(), told=True)
    assert report["summary"][f"jobs {k.AGEING_DURATIONS:g} bounded slowdown"]["mean"] == lublin.slowdown(served)
    waits = [
        report["summary"][f"jobs {k.AGEING_DURATIONS * times:g} longest wait s"]["mean"]
        for times in (ageing.TIMES[0], ageing.TIMES[-1])
    ]
    assert waits[0] < waits[1]
    assert f"{k.AGEING_DURATIONS:g} serves" in page([report], {})


@pytest.mark.slow
def test_a_flooding_tenant_does_not_reduce_the_shares_of_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fair, "WINDOWS", 1)
    monkeypatch.setattr(fair, "SPAN_S", fair.WARM_S + fair.WINDOW_S)
    assert min(fair.jain(fair.simulate(1, True, col.BY_AREA), range(fair.TENANTS))) >= fair.JAIN_MIN
    assert max(fair.jain(fair.simulate(1, True, col.BY_SUBMIT), range(fair.TENANTS))) < 0.6


def test_the_policy_allocates_more_gpus_than_random_placement(tmp_path: Path) -> None:
    """Random placement wastes GPUs that the policy can use. No GPU is ever allocated beyond its capacity."""
    generate_openb.write(tmp_path, 5, nodes=40, pods=300)
    out, decisions = tmp_path / "out.json", tmp_path / "decisions.ndjson"
    arguments = ["openb", "--data", str(tmp_path), "--json", str(out), "--decisions", str(decisions), "--seeds", "1,2"]
    assert main(arguments) == 0
    report = json.loads(out.read_text())
    mean = {name: one["mean"] for name, one in report["summary"].items()}
    for workload in ("made", "made-models"):
        assert mean[f"{workload} ours allocated % at 130 %"] > mean[f"{workload} random allocated % at 130 %"] + 1
    pods = openb.read_pods(tmp_path / "openb_pod_list_made.csv")
    held: dict[tuple[int, int], int] = {}
    for line in map(json.loads, decisions.read_text().splitlines()):
        if (line["instance"], line["policy"], line["seed"]) == ("made", "ours", 1) and line["agent"] is not None:
            asked = pods[line["task"]].gpu
            assert len(line["gpus"]) == -(-asked // openb.GPU)
            for gpu in line["gpus"]:
                place = (line["agent"], gpu)
                held[place] = held.get(place, 0) + min(asked, openb.GPU)
    assert max(held.values()) == openb.GPU


def test_the_matching_benchmark_meets_its_targets(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    pytest.importorskip("scipy")
    shapes = {"few": (match.capable, 8, 10, 40), "contended": (match.contended, 300, 300, 300)}
    monkeypatch.setattr(match, "SHAPES", shapes)
    assert main(["match", "--json", str(tmp_path / "out.json"), "--seeds", "0,1"]) == 0
    report = json.loads((tmp_path / "out.json").read_text())
    assert all(mark["pass"] for mark in report["marks"]), report["marks"]
    told = lines([report], {"wf": "no data"})
    assert any(line.startswith("match: contended / optimum") for line in told) and told[-1] == "skipped wf: no data"
    assert "<svg" in page([report], {})


def test_the_kernel_benchmark_places_every_task(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(kernels, "AGENTS", 10)
    monkeypatch.setattr(kernels, "CASES", {"few": kernels.Case(100, 4, True, 1e9, 1e9)})
    assert main(["kernels", "--json", str(tmp_path / "out.json"), "--seeds", "0,1"]) == 0
    rows = json.loads((tmp_path / "out.json").read_text())["rows"]
    assert [row["feasible"] for row in rows] == [True, True]
    assert all(row["metric"]["match_rows_made"] == 4 for row in rows), "each class should be matched against the agents only once"


def _jobs(seed: int, count: int) -> tuple[list[lublin.Job], int]:
    lines = trace(seed, count, nodes=64).splitlines()
    cells = [list(map(int, line.split())) for line in lines[1:]]
    # Submit times are divided by six so that jobs have to wait.
    return [lublin.Job(c[0], c[1] // 6, c[3], c[7], c[8]) for c in cells], 64
