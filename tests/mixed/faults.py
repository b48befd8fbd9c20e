"""Injects random faults into nodes, disks and agents, one at a time."""

import signal
import time

from tests.mixed.deployment import NODES

FAULTS = (
    ("kill", "leader"),
    ("kill", "follower"),
    ("kill", "agent"),
    ("freeze", "leader"),
    ("freeze", "follower"),
    ("freeze", "agent"),
    ("terminate", "agent"),
    ("break model", "agent"),
    ("stall disk", "leader"),
    ("stall disk", "follower"),
    ("slow disk", "leader"),
    ("drain", "node"),
    ("transfer", "leader"),
    ("restart all", "node"),
)
SLOW_SYNC_MS = 400


class Faults:
    def __init__(self, deployment, client, timeline):
        self.deployment = deployment
        self.client = client
        self.timeline = timeline

    def inject_for(self, dice, seconds):
        """Call this in the main thread, because a process ends with the thread that has started it."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            time.sleep(dice.uniform(1.5, 4))
            kind, role = dice.choice(FAULTS)
            duration_s = dice.uniform(1, 6)
            name = dice.choice(self._candidates(role))
            self.timeline.note("fault", f"{kind}, {role} {name}, {duration_s:.1f} s")
            self._inject(kind, name, duration_s)

    def _candidates(self, role):
        leader = self.deployment.cluster.leader(60).name
        followers = [name for name in NODES if name != leader]
        return {"leader": [leader], "follower": followers, "node": NODES, "agent": list(self.deployment.agents)}[role]

    def _inject(self, kind, name, duration_s):
        match kind:
            case "kill":
                self._restart([name], signal.SIGKILL, duration_s / 3)
            case "terminate":
                self._restart([name], signal.SIGTERM, duration_s / 3)
            case "restart all":
                self._restart(NODES, signal.SIGKILL, 0)
            case "freeze":
                self._freeze(name, duration_s)
            case "break model":
                self._break_model(name, duration_s)
            case "stall disk":
                self._delay_syncs(name, round(1000 * duration_s), duration_s)
            case "slow disk":
                self._delay_syncs(name, SLOW_SYNC_MS, duration_s)
            case "drain":
                self._drain(name, duration_s)
            case "transfer":
                with self.timeline.tolerating_errors():
                    self.client.transfer_leader()

    def _restart(self, names, signal_number, down_s):
        processes = self.deployment.processes
        for name in names:
            self.deployment.inspect(name)
            processes[name].kill(signal_number)
        time.sleep(down_s)
        for name in names:
            processes[name].start()

    def _freeze(self, name, duration_s):
        process = self.deployment.processes[name].process
        process.send_signal(signal.SIGSTOP)
        try:
            time.sleep(duration_s)
        finally:
            process.send_signal(signal.SIGCONT)

    def _break_model(self, name, duration_s):
        flag = self.deployment.world.broken_flag(name)
        flag.touch()
        time.sleep(duration_s)
        flag.unlink()

    def _delay_syncs(self, name, sync_ms, duration_s):
        disk = self.deployment.disks[name]
        disk.rule("sync", f"delay={sync_ms}")
        time.sleep(duration_s)
        disk.obey("rules-clear")

    def _drain(self, name, duration_s):
        with self.timeline.tolerating_errors():
            self.client.drain_node(name, deadline_ms=1000)
        time.sleep(duration_s)
        self.timeline.retry(self.client.undrain_node, name)
