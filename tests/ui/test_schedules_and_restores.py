"""Tests the dashboard's form for schedules, and its notice about a restored cluster, in a real browser."""

import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from taskquorum import Client, Task
from tests.support.browser import Watched
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until
from tests.ui.pages import fact

pytestmark = [pytest.mark.cluster, pytest.mark.external]


@pytest.mark.parametrize(
    ("stored", "saved"),
    [({}, {}), ({"overlap": "skip", "catch_up_ms": 60_000}, {}), ({"overlap": "skip"},) * 2, ({"catch_up_ms": 0},) * 2],
)
def test_an_edit_keeps_the_file_and_only_the_chosen_options(client: Client, page: Watched, stored: Any, saved: Any) -> None:
    task = {"task_type": "mail", "task_data": client.upload_blob(b"customers")}
    client.put_document("schedules", "mail", {"task": task, "cron": "0 0 1 1 *", **stored})
    page.open("schedules/mail")
    page.page.get_by_role("button", name="Edit").click()
    page.page.get_by_label("Cron").fill("0 0 2 1 *")
    page.page.get_by_role("button", name="Save").click()
    page.see("The schedule was saved")
    shown = client.document("schedules", "mail")
    assert (shown["cron"], shown["task"]) == ("0 0 2 1 *", task)
    assert {name: shown[name] for name in ("overlap", "catch_up_ms") if name in shown} == saved


def test_owed_and_dropped_runs_are_shown(client: Client, page: Watched) -> None:
    client.put_schedule("often", Task("nobody"), every=0.2)
    until(lambda: client.schedule("often")["dropped"], "a run is dropped")
    page.open("schedules/often")
    assert re.search(r"\d\d:\d\d", fact(page.page, "Owed runs"))
    assert int(fact(page.page, "Dropped runs")) > 0


def test_every_view_names_the_command_that_releases_a_restored_cluster(chromium: Any, node: Node, tmp_path: Path) -> None:
    def command(*arguments: object) -> None:
        subprocess.run([sys.executable, "-m", "taskquorum", *map(str, arguments)], capture_output=True, timeout=120, check=True)

    command("backup", tmp_path / "all.tqb", "--server", node.url)
    restored = Cluster(1)
    command("restore", tmp_path / "all.tqb", "--data-dir", restored.data["node-1"], "--node-id", "node-1")
    with restored:
        page = Watched(chromium, restored.servers)
        notice = page.page.get_by_role("status").get_by_text("taskquorum cluster confirm-restore")
        for view in ("tasks", "schedules"):
            page.open(view)
            notice.wait_for()
        command("cluster", "confirm-restore", "--yes", "--server", restored.servers)
        notice.wait_for(state="detached", timeout=90_000)
        page.close()
