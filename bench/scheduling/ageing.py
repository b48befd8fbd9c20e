"""Set `ageing`: what the constant of ageing trades, on the traces of `lublin`: bounded slowdown against the longest wait.

The constant is frozen at AGEING_DURATIONS; this draws the curve on which it was chosen, and where it lies on it.
"""

from typing import Any

from bench.scheduling import lublin
from bench.scheduling.contract import Report, Request
from bench.scheduling.engine import waits_s
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.policy import Policy

TIMES = tuple(2.0**power for power in range(-4, 5))
"""Ageing constants looked at, in frozen ones; powers of two, so that nothing is rounded."""


class Aged(Policy):
    """The policy with another constant: `times` the frozen one."""

    def __init__(self, times: float) -> None:
        super().__init__()
        self._times = times

    def decide(self, now_us: int) -> Any:
        """Ageing goes by AGEING_DURATIONS times the mean duration, and in a decision nothing else goes by that mean."""
        mean = self.view.shares.mean
        mean[col.MEAN_RUN_US] *= self._times
        try:
            return super().decide(now_us)
        finally:
            mean[col.MEAN_RUN_US] /= self._times


def run(request: Request) -> Report:
    """Every trace of the folder, ten starts each, exact estimates; a group a constant and figure, named by the constant."""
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
