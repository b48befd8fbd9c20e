"""Runs the programs in `examples/` against three real nodes, as a reader would, and checks their output."""

import asyncio
import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of
from tests.support.process import Process

pytestmark = pytest.mark.cluster
SHARED_NODES = 3

EXAMPLES = Path(__file__).parents[3] / "examples"
END_S = 120


def start(name: str, *arguments: object) -> subprocess.Popen[str]:
    command = [sys.executable, str(EXAMPLES / name), *map(str, arguments)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def printed(example: subprocess.Popen[str]) -> str:
    """Waits for the example to exit successfully and returns its output."""
    output, errors = example.communicate(timeout=END_S)
    assert example.returncode == 0, errors
    return output


def told(cluster: Cluster, name: str) -> Any:
    """Runs an example and returns its output parsed as JSON."""
    return json.loads(printed(start(name, cluster.servers)))


@pytest.mark.slow
def test_a_singleton_job_runs_once_at_a_time(shared: Cluster, tmp_path: Path) -> None:
    """Four jobs start at once on different nodes. They write four lines, in the order of their lock tokens."""
    report = tmp_path / "report"
    for job in [start("singleton.py", report, "--server", node.url) for node in [*shared.nodes.values(), shared.leader()]]:
        printed(job)
    found = re.findall(r"^line (\d+), written under token (\d+)$", report.read_text(), re.M)
    assert [int(line) for line, _ in found] == [1, 2, 3, 4]
    tokens = [int(token) for _, token in found]
    assert tokens == sorted(set(tokens))


def test_a_budgeted_fan_out_stops_in_time(shared: Cluster) -> None:
    survey = told(shared, "budgeted_fan_out.py")
    assert survey["answered"] + survey["stopped"] == 40
    # Each answer costs 800 to 1,400 tokens, and no task starts when fewer than 900 tokens are left.
    assert 6 <= survey["answered"] <= 12
    assert survey["limit"] - 900 < survey["spent"] <= survey["limit"]


def test_two_agents_edit_one_folder(shared: Cluster, tmp_path: Path) -> None:
    """Each edit appears exactly once, although two agents with four slots each worked on both files."""
    output = printed(start("edit_folder.py", shared.leader().url, tmp_path))
    expected = sorted(["a heading for all", *(f"edit {number}" for number in range(6))])
    for file in ("intro.txt", "plan.txt"):
        assert sorted((tmp_path / file).read_text().splitlines()) == expected
    assert output.startswith("13 edits done, ")
    assert " 0 waited" not in output


def test_a_person_approves_a_payment(shared: Cluster) -> None:
    paid = {"paid": 200, "attempt": 2, "note": "as agreed"}
    assert told(shared, "human_approval.py") == {"question": "Pay 200 to supplier-7?", "refused": "/approved", **paid}


def test_a_deadline_is_negotiated(shared: Cluster) -> None:
    deal = told(shared, "negotiated_deadline.py")
    assert deal["bids"] == [[1, 2], [1, 9], [2, 2], [2, 9]]
    assert (deal["by"], deal["rounds"], deal["why"]) == ("slow", 2, "the cheapest that keeps the deadline")


async def test_a_question_is_posted_with_a_link_to_the_inbox(shared: Cluster) -> None:
    posted = asyncio.Queue()

    async def receive(request):
        posted.put_nowait((await request.json())["text"])
        return web.Response()

    async def asks(ctx, _):
        await ctx.ask("Refund <!channel>?")

    app = web.Application()
    app.router.add_post("/", receive)
    async with TestServer(app) as webhook, fleet_of(shared, asks) as fleet, asyncio.timeout(END_S):
        await fleet.reaches((await fleet.client.submit(fleet.task("asks"))).id, "input_required")
        environment = {"WEBHOOK_URL": str(webhook.make_url("/")), "TASKQUORUM_SERVER": shared.servers}
        with Process([sys.executable, str(EXAMPLES / "notify.py")], environment=environment):
            while "Refund" not in (text := await posted.get()):
                pass
    assert text == "Refund &lt;!channel&gt;?\nhttp://127.0.0.1:8080/ui/#/inbox"


@pytest.mark.slow
def test_the_library_desk_embeds_only_the_edited_documents_again(shared: Cluster) -> None:
    first, second = (printed(start("library_desk.py", shared.servers, "--edit", count)).splitlines() for count in (0, 10))
    assert first[0] == second[0]
    assert "See heapq.heappop," in first[0]
    assert [line.split()[0] for line in (*first[1:], *second[1:])] == ["2,001", "0", "10", "1,991"]
