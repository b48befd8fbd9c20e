"""Runs one built target for a given time, and measures its executions and CPU time."""

import hashlib
import os
import re
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from tests.fuzz import build, targets
from tests.fuzz.seeds import rust_seeds

HERE = Path(__file__).resolve().parent
INPUT_BYTES_MAX = 8_192
HANG_S = 120
"""An input that takes longer is a finding. The time is generous because targets share their cores."""


class Result(NamedTuple):
    """The outcome of one run. `findings` are the files with the inputs that failed."""

    target: str
    executions: int
    cpu_s: float
    edges: int
    findings: list[Path]


def run(target: str, seconds: int, seed: int) -> Result:
    """Fuzzes a target, starting from its seeds and the corpus of earlier runs. A crash of the process ends the run early.

    Raises RuntimeError if the target does not start.
    """
    corpus, artifacts = HERE / "corpus" / target, HERE / "artifacts" / target
    for directory in (corpus, artifacts):
        directory.mkdir(parents=True, exist_ok=True)
    for data in rust_seeds(target) if target in targets.RUST else ():
        (corpus / hashlib.sha1(data).hexdigest()).write_bytes(data)
    command, environment = build.command(target)
    command += [f"-max_total_time={seconds}", f"-seed={seed}", f"-max_len={INPUT_BYTES_MAX}", f"-timeout={HANG_S}"]
    command += ["-print_final_stats=1", "-rss_limit_mb=2048", f"-artifact_prefix={artifacts}/"]
    log = artifacts.with_suffix(".log")
    with tempfile.TemporaryDirectory(prefix="taskquorum-fuzz-", dir="/dev/shm") as scratch, log.open("w") as output:
        environment = {**os.environ, **environment, "TMPDIR": scratch}
        process = subprocess.Popen([*command, corpus], cwd=scratch, env=environment, stdout=output, stderr=output)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
    text = log.read_text(errors="replace")
    executions = re.search(r"number_of_executed_units: (\d+)", text)
    # libFuzzer also saves inputs that took long in wall time, which says little on a busy machine.
    findings = sorted(file for file in artifacts.iterdir() if file.suffix != ".txt" and not file.name.startswith("slow-unit"))
    if executions is None or (process.returncode != 0 and not findings):
        raise RuntimeError(
            f"the fuzz target {target} exited with code {process.returncode}. See {log}, which ends with:\n{text[-2000:]}"
        )
    edges = max(map(int, re.findall(r" cov: (\d+)", text)), default=0)
    return Result(target, int(executions[1]), usage.ru_utime + usage.ru_stime, edges, findings)
