"""The `ageing` benchmark shows how the ageing constant trades bounded slowdown against the longest wait.

It runs the traces of `lublin` with multiples of AGEING_DURATIONS, which gives the curve from which that constant was chosen.
"""

from typing import Any

from bench.scheduling import lublin
from bench.scheduling.contract import Report, Request
from bench.scheduling.engine import waits_s
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.policy import Policy

TIMES = tuple(2.0**power for power in range(-4, 5))
"""The multiples of the ageing constant to test. They are powers of two, which avoids rounding errors."""


class Aged(Policy):
    """The production policy with its ageing constant multiplied by `times`."""

    def __init__(self, times: float) -> None:
        super().__init__()
        self._times = times

    def decide(self, now_us: int) -> Any:
        """Scales the mean duration for one decision. Only ageing is affected, since nothing else there uses the mean."""
        mean = self.view.shares.mean
        mean[col.MEAN_RUN_US] *= self._times
        try:
            return super().decide(now_us)
        finally:
            mean[col.MEAN_RUN_US] /= self._times


def run(request: Request) -> Report:
    """Runs ten sequences of every trace with exact estimates, and reports the results for each ageing constant."""
    report = Report("ageing")
    for path in request.files("*.swf"):
        jobs, nodes = lublin.read(path)
        starts = [start for start in request.starts or lublin.STARTS if start + lublin.JOBS <= len(jobs)]
        policies = {"fifo": lambda: Policy(col.BY_SUBMIT)}
        policies |= {f"{k.AGEING_DURATIONS * times:g}": lambda times=times: Aged(times) for times in TIMES}
        for name, made in policies.items():
            found = []
            for start in starts:
                engine = lublin.simulate(jobs[start : start + lublin.JOBS], nodes, made(), told=True)
                found.append((lublin.slowdown(engine), float(waits_s(engine.tasks).max())))
            report.group(f"{path.stem} {name} bounded slowdown", [slowdown for slowdown, _ in found])
            report.group(f"{path.stem} {name} longest wait s", [longest for _, longest in found])
    return report
