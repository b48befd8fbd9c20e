"""Runs `examples/fleet` with `FLEET_MODEL` against the fake provider, and opens the dashboard that `--keep` leaves running."""

import json
import re
import runpy
import sys
import urllib.request
from pathlib import Path

import pytest

from tests.integrations.fake_provider import Request
from tests.integrations.wire_formats import Reply
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

EXAMPLE = Path(__file__).parents[2] / "examples" / "fleet"
SCRIPT = runpy.run_path(str(EXAMPLE / "scripted_model.py"))
MODELS = {"FLEET_MODEL": "gpt-4o", "FLEET_CHEAP_MODEL": "gpt-4o-mini"}
END_S = 120


def example(log: Path, *options: str) -> Process:
    return Process([sys.executable, str(EXAMPLE / "run.py"), *options], log, MODELS)


def scripted_reply(request: Request) -> Reply:
    model = SCRIPT["EXPERT_MODEL" if request.body["model"] == "gpt-4o" else "CHEAP_MODEL"]
    return Reply(SCRIPT["reply_to"](request.body | {"model": model}))


@pytest.mark.slow
def test_the_printed_cost_is_the_providers_bill_and_the_dashboard_stays(provider, tmp_path):
    provider.script = scripted_reply
    log = tmp_path / "log"
    with example(log, "--keep") as process:
        until(lambda: "Ctrl+C" in log.read_text() or not process.alive, "the job has ended", END_S)
        output = log.read_text()
        assert "after the migration: OK" in output and "killed cheap-1" in output, output
        [(dashboard, folder)] = re.findall(r"The job is at (\S+), and the files are in (\S+)\. ", output)
        with urllib.request.urlopen(dashboard, timeout=END_S) as page:
            assert page.status == 200
        assert " // 100" in Path(folder, "prices.py").read_text()
    assert process.wait_ended() == 0
    assert not Path(folder).exists()
    assert sorted(request.body["model"] for request in provider.requests) == ["gpt-4o"] * 3 + ["gpt-4o-mini"] * 4
    assert f"It spent {provider.charged['money'] / 1e6:.6f} USD of 0.500000 USD on 7 model calls." in output
    assert "writes" in json.dumps(provider.requests[0].body["response_format"])


@pytest.mark.slow
def test_a_failed_graph_is_planned_again_and_a_forgotten_file_fails_the_check(provider, tmp_path):
    files = iter(["../outside.py", "stock.py"])

    def forgetful_reply(request: Request) -> Reply:
        if "response_format" not in request.body:
            return scripted_reply(request)
        return Reply(json.dumps({"tasks": [SCRIPT["port_task"](next(files), [], [])]}))

    provider.script = forgetful_reply
    log = tmp_path / "log"
    with example(log) as process:
        code = process.wait_ended(END_S)
        process.is_stopped = True  # The failure is expected.
    output = log.read_text()
    assert code == 1, output
    assert re.search("plan 1 ended .*unknown_file.*wrote stock.py.*is completed.*after the migration: FAILED", output, re.DOTALL)
