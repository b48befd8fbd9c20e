"""Tests that a running agent and client follow the replacement of the cluster's CA."""

import asyncio
import shutil

import pytest

from taskquorum.common.tls import trusting
from taskquorum_server.tools.certificates import init
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of

pytestmark = pytest.mark.cluster


async def work(ctx, number):
    return await ctx.step("format", str, number)


async def test_work_goes_on_without_a_restart_of_the_agent_or_the_client(tmp_path, monkeypatch):
    cluster = Cluster(1)
    [node] = cluster.nodes.values()
    old, new, ca = tmp_path / "old", tmp_path / "new", tmp_path / "ca.pem"
    for folder in (old, new):
        init(folder, [node.name])

    def use_certificate(folder):
        node.tls = trusting(folder / "ca.pem")
        node.environment = {
            "TASKQUORUM_TLS_CERT": str(folder / f"{node.name}.pem"),
            "TASKQUORUM_TLS_KEY": str(folder / f"{node.name}.key"),
        }

    use_certificate(old)
    node.url = node.url.replace("http:", "https:")
    shutil.copy(old / "ca.pem", ca)
    monkeypatch.setenv("TASKQUORUM_CA", str(ca))
    with cluster:
        async with fleet_of(cluster, work) as fleet:
            assert (await fleet.run("work", 1)).result == "1"
            ca.write_text("-----BEGIN CERT")
            assert (await fleet.run("work", 2)).result == "2"
            ca.write_text((old / "ca.pem").read_text() + (new / "ca.pem").read_text())
            node.kill()
            use_certificate(new)
            await asyncio.to_thread(cluster.restart, node)
            assert (await fleet.run("work", 3)).result == "3"
