"""An agent of a virtual cluster. It gets real assignments, and works, waits, fails and opens effects as its tasks describe."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import msgspec

from bench.fleets.work import GPU, Attempt, Work, Worker
from taskquorum.common.protocol import STEPS_LABEL
from taskquorum_server.node import commands as cmd

if TYPE_CHECKING:
    from bench.fleets.virtual import VirtualCluster

MOMENT_S: Final = 0.002
"""The time that a replay or a call of children takes."""
FAILURE_S: Final = 0.02


@dataclass(eq=False)
class _Running:
    work: Work
    attempt: Attempt
    identity: tuple[str, int, str]
    """The task id, epoch and agent id, with which every report begins."""
    is_in_effect: bool = False


class ScriptedAgent:
    def __init__(self, cluster: VirtualCluster, worker: Worker) -> None:
        self.worker = worker
        self._cluster = cluster
        self._running: dict[tuple[str, int], _Running] = {}
        self._prefetched: dict[tuple[str, int], dict[str, Any]] = {}
        gpus = {"gpu_milli": worker.gpus * GPU, "gpu_milli/device": GPU} if worker.gpus else {}
        registration = cmd.RegisterAgent(
            worker.name,
            node_id="virtual",
            capabilities={"code": round(worker.level * 10_000)},
            resources={"slots": worker.slots} | gpus,
            labels={STEPS_LABEL: "true"},
            task_types=worker.types,
            prefetch=int(worker.prefetches),
        )
        self._epoch = cluster.accept(registration)[0].agent_epoch

    @property
    def free_slots(self) -> int:
        return self.worker.slots - sum(one.work.slots for one in self._running.values())

    def leave(self) -> None:
        for running in list(self._running.values()):
            self._end(running, "lost")
        self._cluster.run(cmd.LeaveAgent(self.worker.name))

    def poll(self) -> None:
        held = msgspec.json.encode([*self._running, *self._prefetched])
        assignments, commands = map(msgspec.json.decode, self._cluster.node.poll(self.worker.name, self._epoch, held))
        for command in commands:
            key = (command.get("task_id"), command.get("epoch"))
            self._prefetched.pop(key, None)
            if running := self._running.get(key):
                self._end(running, "revoked in an effect" if running.is_in_effect else "revoked")
                if command["kind"] == "cancel":
                    self._cluster.run(cmd.Fail(*running.identity, "cancelled", ""))
        for assignment in assignments:
            if "after" in assignment:
                self._prefetched[assignment["task_id"], assignment["epoch"]] = assignment
            else:
                self._begin(assignment)

    def _begin(self, assignment: dict[str, Any]) -> None:
        work = self._cluster.works[assignment.get("clone_of") or assignment["task_id"]]
        attempt = Attempt(self.worker, self._cluster.now, assignment.get("devices", {}).get("gpu_milli", []))
        running = _Running(work, attempt, (assignment["task_id"], assignment["epoch"], self.worker.name))
        if self._cluster.run(cmd.Start(*running.identity))[0].refusal:
            return
        work.attempts.append(attempt)
        self._running[running.identity[:2]] = running
        self._check_room()
        self._continue(running, self._script(running))

    def _check_room(self) -> None:
        assert self.free_slots >= 0, f"{self.worker} has too many tasks"
        used: Counter[int] = Counter()
        for one in self._running.values():
            assert self.worker.places(one.work), f"{self.worker} cannot run {one.work}"
            assert len(one.attempt.devices) == -(-one.work.gpu_milli // GPU), f"{one.work} got the GPUs {one.attempt.devices}"
            used.update(dict.fromkeys(one.attempt.devices, min(one.work.gpu_milli, GPU)))
        assert all(device < self.worker.gpus and milli <= GPU for device, milli in used.items()), f"{self.worker} uses {used}"

    def _continue(self, running: _Running, script: Iterator[float]) -> None:
        if running.attempt.end is None and (seconds := next(script, None)) is not None:
            self._cluster.later(seconds, lambda: self._continue(running, script))

    def _script(self, running: _Running) -> Iterator[float]:
        """Runs one attempt, and yields the time that passes between its reports."""
        work = running.work
        identity = running.identity
        waits = sum(attempt.ending == "waits" for attempt in work.attempts)
        if self.worker.is_broken or work.is_invalid:
            yield FAILURE_S
            is_final = work.is_invalid or self.worker.blames_input
            self._report(running, "failed", cmd.Fail(*identity, "error", "", retryable=not is_final))
            return
        if work.is_effect:
            running.is_in_effect = self._record(running, f"pay-{len(work.attempts)}", "begun")
        yield MOMENT_S if waits or work.gathers else work.seconds * self.worker.slowness
        if running.is_in_effect:
            self._record(running, f"pay-{len(work.attempts)}", "completed")
        if waits < len(work.gathers):
            self._report(running, "waits", *self._calls(running, waits))
        elif work.sleep_s and not waits:
            until_us = self._cluster.node.now_us + round(work.sleep_s * 1e6)
            self._report(running, "waits", cmd.AwaitSteps(*identity, until_cluster_us=until_us))
        else:
            self._report(running, "completed", cmd.Complete(*identity))

    def _record(self, running: _Running, name: str, state: str) -> bool:
        [outcome] = self._cluster.run(cmd.RecordSteps(*running.identity, 0, [cmd.StepRecord(cmd.StepId(name), state)]))
        return not outcome.refusal

    def _calls(self, running: _Running, stage: int) -> list[cmd.Command]:
        gathers = running.work.gathers
        ids = [cmd.StepId(f"call-{stage}", n=n) for n in range(len(gathers[stage]))]
        specs = [self._cluster.spec_of(child) for child in gathers[stage] if not child.id]
        calls: list[cmd.Command] = [cmd.CallTasks(*running.identity, 0, ids, specs)] if specs else []
        return [*calls, cmd.AwaitSteps(*running.identity, calls_ended=sum(map(len, gathers[: stage + 1])))]

    def _report(self, running: _Running, ending: str, *commands: cmd.Command) -> None:
        is_refused = self._cluster.run(*commands)[-1].refusal
        self._end(running, "revoked" if is_refused else ending)
        if self._prefetched:
            self._begin(self._prefetched.popitem()[1])

    def _end(self, running: _Running, ending: str) -> None:
        running.attempt.end = self._cluster.now
        running.attempt.ending = ending
        del self._running[running.identity[:2]]
