"""Rescues the last node and restores it into a new cluster, as docs/operations/backup.md describes."""

import pytest

from taskquorum import Client
from tests.cluster.recipes import manual
from tests.cluster.recipes.deployment import MACHINES, Deployment
from tests.cluster.recipes.workload import Workload
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]


@pytest.mark.slow
def test_a_survivor_is_rescued_and_restored_into_three_nodes(deployment: Deployment, workload: Workload) -> None:
    [rescue] = manual.commands("backup.md", "Rescue a surviving node")
    [restore] = manual.commands("backup.md", "Restore")
    release, *_ = manual.commands("backup.md", "Release the cluster")
    survivor = deployment.nodes["node-3"]
    with workload.submitting():
        workload.check_service()
    workload.check_completed()
    workload.hold()
    # No agent takes this task before the nodes are lost.
    waiting = workload.submit(task_type="later")
    # A rescue has only the writes that have reached the survivor. A read on that node waits for all acknowledged ones.
    with Client(survivor.url, token=deployment.admin_token, ca=deployment.ca) as client:
        assert client.get(waiting).status == "ready"

    deployment.lose("node-1")
    deployment.lose("node-2")
    until(lambda: not survivor.call("GET", "/cluster/status").body["leader"], "the survivor has no leader")
    deployment.run(rescue)

    [old_agent] = workload.agents
    old_agent.kill()
    deployment.lose("node-3")
    (deployment.directory / "last.tqb").rename(deployment.directory / "state.tqb")
    for name in MACHINES:
        deployment.run(restore.replace("/data/node-1", f"/data/{name}").replace("--node-id node-1", f"--node-id {name}"))
    deployment.start_all()
    deployment.wait_settled()
    deployment.run(f"{release} --yes --keep-tokens --nothing-ran")

    workload.start_agent()
    workload.start_agent("later")
    workload.check_service()
    workload.check_completed()
    assert workload.repeated_steps() == ["held/review"], "only the step that was running at the backup runs again"
