"""Runs `examples/fleet` as a reader would, with its scripted model.

The example uses the OpenAI client, so it runs in a network namespace that has only loopback. The tests that need a server in
that namespace are in `tests/integrations/test_fleet_example_models.py`.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.seaweedfs import isolated
from tests.support.skip import Skip

pytestmark = pytest.mark.cluster

EXAMPLE = Path(__file__).parents[3] / "examples" / "fleet"
END_S = 120


def run_example(**variables: str) -> subprocess.CompletedProcess[str]:
    try:
        command = isolated(["timeout", str(END_S), sys.executable, str(EXAMPLE / "run.py")])
    except Skip as reason:
        pytest.skip(str(reason))
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("FLEET_", "OPENAI_"))}
    return subprocess.run(command, env=inherited | variables, capture_output=True, text=True, check=False)


def read_shop() -> dict[str, str]:
    return {path.name: path.read_text() for path in (EXAMPLE / "shop").glob("*.py")}


def assert_in_order(output: str, *patterns: str) -> None:
    assert re.search(".*".join(patterns), output, re.DOTALL), output


@pytest.mark.slow
def test_the_fleet_migrates_a_copy_despite_a_bad_plan_a_bad_draft_and_a_kill() -> None:
    original = read_shop()
    example = run_example()
    output = example.stdout
    assert example.returncode == 0, output + example.stderr
    assert_in_order(
        output,
        "before the migration: FAILED",
        "plan 1 ended with plan_refused: the dependencies form a cycle",
        "planner +asked scripted-large for a plan",
        "the task labels.py waits for the task prices.py, which claims prices.py",
        "reviewer +rejected prices.py: AssertionError: 899.1 != 899",
        "expert +asked scripted-large for prices.py",
        "reviewer +accepted prices.py",
        "wrote invoice.py",
        "status is completed",
        "after the migration: OK",
    )
    [interrupted] = re.findall(r"cheap-1 +asked scripted-small for (\S+),", output)
    assert_in_order(
        output,
        "cheap-1 +asked",
        "killed cheap-1",
        f"cheap-1 is lost, so its task for {interrupted} is queued again",
        f"cheap-2 +finished {interrupted} from the recorded response",
    )
    files = ["invoice.py", "labels.py", "prices.py", "stock.py"]
    assert sorted(re.findall(r"asked scripted-small for (\S+),", output)) == files
    assert sorted(re.findall(r"wrote (\S+)", output)) == files
    paid = sum(map(float, re.findall(r"paid (\S+) USD", output)))
    assert f"It spent {paid:.6f} USD of 0.500000 USD on 7 model calls." in output
    assert read_shop() == original


@pytest.mark.slow
def test_a_budget_that_is_too_small_fails_the_example() -> None:
    example = run_example(FLEET_BUDGET="0.0001 USD")
    assert example.returncode == 1, example.stderr
    assert_in_order(example.stdout, "status is failed", "budget_exhausted", "after the migration: FAILED")
