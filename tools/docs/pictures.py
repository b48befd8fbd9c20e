"""Takes the screenshots of the dashboard for the manual: `make pictures`, or `python -m tools.docs.pictures [NAME ...]`.

The screenshots show real clusters while they run example tasks.
"""

import argparse
import re
import subprocess
import sys
from pathlib import Path
from typing import Final

from playwright.sync_api import Browser

from taskquorum import Agent, Client
from tests.support.browser import Watched, browser, missing
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.conversations import chat, talk
from tests.support.fleet import agent_in_thread
from tests.support.stage import at_work, fill
from tools.docs.example_run import finished_run

PICTURES: Final = {
    "dashboard-run": ("tasks/{run}?step=write+report", "light"),
    "dashboard-fleet": ("tasks/{job}?step=graph", "light"),
    "dashboard-conversation": ("conversations/ann/parcel", "light"),
    "live-cluster": ("cluster", "light"),
    "live-cluster-dark": ("cluster", "dark"),
    "live-graph": ("graphs/{graph}", "light"),
    "live-task-dark": ("tasks/{running}", "dark"),
}
"""The view and the colour scheme of each screenshot."""
JOB_LINK: Final = re.compile(r"The job is at (?P<url>\S+)/ui/#/tasks/(?P<job>[\w-]+)")
SIZE: Final = {"width": 1280, "height": 800}
BYTES_MAX: Final = 160_000
WORK_S: Final = 75.0
"""Time for the charts to fill before the first screenshot."""
STEP_S: Final = 30.0
"""Duration of a task in the example graph, chosen so that the graph is half finished in its screenshot."""


def shoot(chromium: Browser, url: str, file: Path, ids: dict[str, str]) -> None:
    """Takes one screenshot. Raises RuntimeError if the file is too large or the page logged an error."""
    place, scheme = PICTURES[file.stem]
    page = Watched(chromium, url, viewport=SIZE, color_scheme=scheme)
    page.open(place.format(**ids))
    page.page.wait_for_timeout(1_500)
    size = len(page.page.screenshot(path=file))
    if size > BYTES_MAX or page.errors:
        raise RuntimeError(f"{file.name} has {size:,} bytes (at most {BYTES_MAX:,}). Page errors: {page.errors}")
    print(f"{file}: {size:,} bytes")
    page.close()


def take_fleet(folder: Path) -> None:
    """Runs the fleet example, which has its own cluster, and takes the screenshot of its job."""
    command = [sys.executable, "examples/fleet/run.py", "--keep"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as example, browser() as chromium:
        try:
            assert example.stdout is not None
            link = next(found for line in example.stdout if (found := JOB_LINK.search(line)))
            shoot(chromium, link["url"], folder / "dashboard-fleet.png", {"job": link["job"]})
        finally:
            example.terminate()


def take(folder: Path, names: list[str], work_s: float) -> None:
    """Starts three nodes, and takes the screenshots in `names` that need them. Other names are ignored."""
    with Cluster(3, timers=PRODUCT_TIMERS) as cluster, browser() as chromium:
        urls = [node.url for node in cluster.nodes.values()]
        with at_work(urls), Client(urls) as client:

            def take_one(name: str, ids: dict[str, str]) -> None:
                shoot(chromium, cluster.leader().url, folder / f"{name}.png", ids)

            # These come first, because the other examples include faults that raise alerts.
            if "dashboard-run" in names:
                take_one("dashboard-run", {"run": finished_run(urls, client)})
            if "dashboard-conversation" in names:
                agent = Agent(urls, drain_grace_s=0)
                agent.add("chat", chat)
                with agent_in_thread(agent):
                    talk(client, "ann/parcel")
                    take_one("dashboard-conversation", {})
            if others := [name for name in names if name.startswith("live-")]:
                ids = fill(client, STEP_S)
                first = Watched(chromium, cluster.leader().url)
                first.open("cluster")
                first.page.wait_for_timeout(work_s * 1000)
                for name in others:
                    take_one(name, ids)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", default=list(PICTURES), help="screenshots to take (default: all)")
    parser.add_argument("--out", type=Path, default=Path("docs/images"))
    parser.add_argument("--work", type=float, default=WORK_S, metavar="SECONDS", help="time for the charts to fill")
    given = parser.parse_args()
    if missing():
        print(missing(), file=sys.stderr)
        return 1
    given.out.mkdir(parents=True, exist_ok=True)
    if "dashboard-fleet" in given.names:
        take_fleet(given.out)
    take(given.out, given.names, given.work)
    return 0


if __name__ == "__main__":
    sys.exit(main())
