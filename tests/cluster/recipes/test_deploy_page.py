"""Follows the recipes of docs/operations/deploy.md while a client and an agent are at work."""

from pathlib import Path

import pytest

from tests.cluster.recipes import manual
from tests.cluster.recipes.deployment import MACHINES, NEW_MACHINES, SPARE_MACHINE, TASKQUORUM, Deployment
from tests.cluster.recipes.workload import Workload
from tests.support.cluster import READY_S, Node
from tests.support.process import stop_all
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

REMOVED_EXIT_CODE = 3


def check_service_without(name: str, deployment: Deployment, workload: Workload) -> None:
    """Stops one of three nodes for a while, which shows that the other two form a majority."""
    deployment.nodes[name].stop()
    workload.check_service()
    deployment.nodes[name].start()
    deployment.wait_ready(name)


@pytest.mark.slow
def test_a_single_node_grows_to_three(machines: Deployment, tmp_path: Path) -> None:
    options = ["--data-dir", str(machines.data("node-1"))]
    options += ["--http", f"127.0.0.1:{machines.http_port}", "--raft", f"127.0.0.1:{machines.raft_port}"]
    single = Node("node-1", machines.http_port, [*TASKQUORUM, "serve", *options], machines.directory / "node-1.log")
    with single, Workload(tmp_path, single.url) as early:
        until(single.ready, "the single node is ready", READY_S)
        agent = early.start_agent()
        early.check_service()
        agent.stop()
        early.submit("waiting")
    # Both workloads share a folder, so that one bill covers them. The first has released its held steps on exit.
    (tmp_path / "release").unlink()

    machines.configure("node-1").start()
    machines.wait_ready("node-1")
    with Workload(tmp_path, machines.servers, machines.create_token(), machines.ca) as workload:
        workload.acknowledged |= early.acknowledged
        workload.start_agent()
        workload.hold()
        with workload.submitting():
            machines.configure("node-2").start()
            machines.configure("node-3").start()
            for command in manual.commands("deploy.md", "Grow a single node"):
                machines.run(command)
            machines.wait_settled()
            check_service_without("node-1", machines, workload)
        workload.check_undisturbed()


@pytest.mark.slow
def test_a_node_is_added_removed_and_replaced(deployment: Deployment, workload: Workload) -> None:
    create_certificate, add, remove, replace = manual.commands("deploy.md", "Add, remove or replace a node")
    workload.hold()
    with workload.submitting():
        deployment.run(create_certificate)
        deployment.machines |= SPARE_MACHINE
        added = deployment.configure("node-4")
        added.start()
        deployment.run(add)
        deployment.wait_settled()
        workload.check_service()

        deployment.run(remove)
        assert added.wait_ended() == REMOVED_EXIT_CODE
        del deployment.machines["node-4"]
        deployment.wait_settled()
        workload.check_service()

        deployment.lose("node-2")
        deployment.nodes["node-2"].start()
        deployment.run(replace)
        deployment.wait_settled()
        check_service_without("node-1", deployment, workload)
    workload.check_undisturbed()


@pytest.mark.slow
def test_one_node_moves_without_downtime(deployment: Deployment, workload: Workload) -> None:
    store_address, _ = manual.commands("deploy.md", "Change addresses")
    workload.hold()
    with workload.submitting():
        deployment.nodes["node-2"].stop()
        deployment.machines["node-2"] = NEW_MACHINES["node-2"]
        deployment.configure("node-2").start()
        deployment.run(store_address)
        deployment.wait_settled()
        # This node starts again with the old address of node-2 in its settings.
        check_service_without("node-1", deployment, workload)
        deployment.wait_settled()
    workload.check_undisturbed()


@pytest.mark.slow
def test_the_whole_cluster_moves(deployment: Deployment, tmp_path: Path) -> None:
    _, confirm_move = manual.commands("deploy.md", "Change addresses")
    old_and_new = deployment.urls([*MACHINES.values(), *NEW_MACHINES.values()])
    with Workload(tmp_path, old_and_new, deployment.create_token(), deployment.ca) as workload:
        workload.start_agent()
        workload.hold()
        with workload.submitting():
            workload.check_service()

        stop_all(deployment.nodes.values())
        deployment.machines = dict(NEW_MACHINES)
        deployment.start_all()
        with workload.submitting():
            node = deployment.nodes["node-1"]
            until(lambda: "cluster_moved" in deployment.alerts(node), "the alert fires")
            deployment.run(confirm_move)
            deployment.wait_settled()
            check_service_without("node-1", deployment, workload)
        workload.check_completed()
        # A step that was running during the downtime may run again, but a recorded one must not.
        assert workload.bill()["held/draft"] == 1


@pytest.mark.slow
def test_an_upgrade_restarts_the_agents_and_then_each_node(deployment: Deployment, workload: Workload) -> None:
    [take_backup] = manual.commands("backup.md", "Take a backup")
    with workload.submitting():
        deployment.run(take_backup.replace("127.0.0.1", MACHINES["node-1"]))
        [old_agent] = workload.agents
        old_agent.stop()
        workload.start_agent()
        workload.hold()
        for name in MACHINES:
            deployment.restart(name)
    workload.check_undisturbed()
