"""Takes the screenshots of the dashboard for the manual: `make pictures`, or `python -m tools.docs.pictures [NAME ...]`.

The screenshots show a real cluster of three nodes while it runs example tasks.
"""

import argparse
import sys
from pathlib import Path
from typing import Final

from taskquorum import Agent, Client
from tests.support.browser import Watched, browser, missing
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.conversations import chat, talk
from tests.support.fleet import agent_in_thread
from tests.support.stage import at_work, fill
from tools.docs.example_run import finished_run

PICTURES: Final = {
    "dashboard-run": ("tasks/{run}?step=write+report", "light"),
    "dashboard-conversation": ("conversations/ann/parcel", "light"),
    "live-cluster": ("cluster", "light"),
    "live-cluster-dark": ("cluster", "dark"),
    "live-graph": ("graphs/{graph}", "light"),
    "live-task-dark": ("tasks/{running}", "dark"),
}
"""The view and the colour scheme of each screenshot."""
SIZE: Final = {"width": 1280, "height": 800}
BYTES_MAX: Final = 160_000
WORK_S: Final = 75.0
"""Time for the charts to fill before the first screenshot."""
STEP_S: Final = 30.0
"""Duration of a task in the example graph, chosen so that the graph is half finished in its screenshot."""


def take(folder: Path, names: list[str], work_s: float) -> None:
    """Takes the named screenshots. Raises RuntimeError if a file is too large or the page logged an error."""
    folder.mkdir(parents=True, exist_ok=True)
    with Cluster(3, timers=PRODUCT_TIMERS) as cluster, browser() as chromium:
        urls = [node.url for node in cluster.nodes.values()]
        with at_work(urls), Client(urls) as client:

            def shoot(name: str, ids: dict[str, str]) -> None:
                place, scheme = PICTURES[name]
                page = Watched(chromium, cluster.leader().url, viewport=SIZE, color_scheme=scheme)
                page.open(place.format(**ids))
                page.page.wait_for_timeout(1_500)
                size = len(page.page.screenshot(path=folder / f"{name}.png"))
                if size > BYTES_MAX or page.errors:
                    raise RuntimeError(f"{name}.png has {size:,} bytes (at most {BYTES_MAX:,}). Page errors: {page.errors}")
                print(f"{folder / name}.png: {size:,} bytes")
                page.close()

            # These come first, because the other examples include faults that raise alerts.
            if "dashboard-run" in names:
                shoot("dashboard-run", {"run": finished_run(urls, client)})
            if "dashboard-conversation" in names:
                agent = Agent(urls, drain_grace_s=0)
                agent.add("chat", chat)
                with agent_in_thread(agent):
                    talk(client, "ann/parcel")
                    shoot("dashboard-conversation", {})
            if others := [name for name in names if name.startswith("live-")]:
                ids = fill(client, STEP_S)
                first = Watched(chromium, cluster.leader().url)
                first.open("cluster")
                first.page.wait_for_timeout(work_s * 1000)
                for name in others:
                    shoot(name, ids)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", default=list(PICTURES), help="screenshots to take (default: all)")
    parser.add_argument("--out", type=Path, default=Path("docs/images"))
    parser.add_argument("--work", type=float, default=WORK_S, metavar="SECONDS", help="time for the charts to fill")
    given = parser.parse_args()
    if missing():
        print(missing(), file=sys.stderr)
        return 1
    take(given.out, given.names, given.work)
    return 0


if __name__ == "__main__":
    sys.exit(main())
