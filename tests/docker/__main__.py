"""Tests the image, docker/compose.yaml and the StatefulSet in containers, with real faults (`make docker-test`).

While clients submit tasks and the demo's job runs, nodes are killed, paused, disconnected and stopped, and an agent is killed.
Every node must keep every acknowledged write, and the job's result must equal that of a single process. The test takes at most 8
minutes and removes everything that it created.
"""

import itertools
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

from tests.fault_suites.docker import docker
from tests.fault_suites.probes import Probes
from tests.fault_suites.verify import verify

from .composed import Composed, end_job, health
from .containers import IMAGE, TAG, Published, first_answer, remove_all
from .documented import run_documented
from .pods import Pods

TOTAL_S = 480
# The target is 3 s on an idle machine. This looser limit only detects a node that compiles kernels at startup.
SERVED_S_MAX = 30.0
IMAGE_MB_MAX = 400
JOB_FILES = 200
RUN = "docker"
# Time limit for a restarted node to accept writes, on a machine that also runs all other containers.
AGAIN_S = 90
# How long a node stays paused or disconnected. This is longer than an election takes.
HOLD_S = 2.5


def say(what: str, value: object) -> None:
    print(f"{what:<64}{value}", flush=True)


def check_image() -> None:
    megabytes = int(docker("image", "inspect", "--format", "{{.Size}}", IMAGE)) / 1e6
    say(f"{IMAGE}, MB", f"{megabytes:.0f}")
    assert megabytes < IMAGE_MB_MAX, f"the image must be smaller than {IMAGE_MB_MAX} MB, got {megabytes:.0f} MB"
    served_s, stopped_s = first_answer()
    say("docker run until ready, s", f"{served_s:.2f}")
    say("docker stop, s", f"{stopped_s:.2f}")
    assert served_s < SERVED_S_MAX, f"a node must be ready within {SERVED_S_MAX:g} s, but took {served_s:.2f} s"


def check_extras() -> None:
    """Tests the optional features of the image, which a plain node does not load. The container has only loopback."""
    program = (Path(__file__).parent / "extras.py").read_text()
    rights = ["--read-only", "--network", "none", "--label", TAG]
    said = docker("run", "--rm", *rights, "--entrypoint", "python", IMAGE, "-c", program)
    say("extras that work in the image", said)


def check_compose() -> None:
    began = time.monotonic()
    with Composed() as cluster:
        say("compose up until three nodes are ready, s", f"{time.monotonic() - began:.2f}")
        agents = [cluster.add_agent(f"worker-{number}") for number in (1, 2)]
        job = cluster.begin_job(JOB_FILES)
        with Probes(cluster.nodes.values(), RUN) as probes:
            _wait_for_all(cluster, probes)
            for fault, (harm, mend) in _faults(cluster).items():
                stood_s = _break(cluster, probes, harm, mend)
                say(f"leader {fault}: longest gap in accepted submits, s", f"{stood_s:.2f}")
            docker("kill", agents[0])
            found = end_job(job, 150)
        say(f"demo job of {found['tasks']} tasks with a correct result, s", found["seconds"])
        probes.settle()
        counts = verify(cluster, probes.ledger, RUN)
        say("acknowledged submits", counts["acknowledged"])
        say("lost or duplicated submits", counts["lost"] + counts["doubled"])
        unwell = [name for name, node in cluster.nodes.items() if health(node) == "unhealthy"]
        assert not unwell, f"HEALTHCHECK finds {unwell} unhealthy"


Act = Callable[[Published], object]


def _faults(cluster: Composed) -> dict[str, tuple[Act, Act]]:
    """Returns the functions that inject and heal each fault on the leader."""
    return {
        "killed": (Published.kill, Published.start),
        "paused": (Published.pause, Published.unpause),
        "disconnected": (cluster.disconnect, cluster.connect),
        "stopped": (Published.stop, Published.start),
    }


def _break(cluster: Composed, probes: Probes, harm: Act, mend: Act) -> float:
    """Injects and heals one fault, and returns the longest time in which no node acknowledged a write."""
    leader = cluster.leader()
    began = time.monotonic()
    harm(cluster.nodes[leader.name])
    probes.hold(HOLD_S)
    mend(cluster.nodes[leader.name])
    _wait_for_all(cluster, probes)
    times = [began, *sorted(a.ended_at for a in probes.attempts if a.acknowledged and a.ended_at > began)]
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def _wait_for_all(cluster: Composed, probes: Probes) -> None:
    since = time.monotonic()
    probes.wait(lambda: probes.acknowledged_by(cluster.nodes, since), "every node acknowledges a write", AGAIN_S)


def check_pods() -> None:
    """Starts the StatefulSet's three pods, and adds and removes a fourth by running the manifests' jobs."""
    began = time.monotonic()
    with Pods() as pods:
        say("pods of the StatefulSet ready after, s", f"{time.monotonic() - began:.2f}")
        fourth = pods.scale_up()
        pods.job("add")
        pods.wait_ready(fourth)
        assert _voters(pods) == 4
        pods.job("remove")
        code = docker("wait", fourth.container)
        assert (code, _voters(pods)) == ("3", 3), f"the removed pod exited with {code}"
        say("a pod was added and removed by the jobs", "yes")


def _voters(pods: Pods) -> int:
    status = pods.nodes["taskquorum-0"].call("GET", "/cluster/status").body
    return int(status["quorum"]["voters"])


def _too_long(*_: object) -> None:
    raise TimeoutError(f"the test did not finish within {TOTAL_S} s")


def check_documents() -> None:
    say("command lines run from docs/operations/containers.md", run_documented())


def main() -> None:
    signal.signal(signal.SIGALRM, _too_long)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    signal.alarm(TOTAL_S)
    began = time.monotonic()
    try:
        check_image()
        check_extras()
        check_compose()
        check_pods()
        check_documents()
    finally:
        signal.alarm(0)
        remove_all()
    say("total time, s", f"{time.monotonic() - began:.0f}")


main()
