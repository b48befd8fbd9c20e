"""Pictures of the live page for the documents: `python -m bench.pictures` (`make pictures`) draws them anew.

A cluster of three nodes does real work meanwhile; nothing in the pictures is made up.
"""

import argparse
import sys
from pathlib import Path
from typing import Final

from taskquorum import Client
from testkit.browser import Watched, browser, missing
from testkit.cluster import Cluster
from testkit.stage import at_work, fill

PICTURES: Final = (
    ("live-cluster", "cluster", "light"),
    ("live-cluster-dark", "cluster", "dark"),
    ("live-graph", "graphs/{graph}", "light"),
    ("live-task-dark", "tasks/{running}", "dark"),
)
SIZE: Final = {"width": 1280, "height": 800}
BYTES_MAX: Final = 150_000
WORK_S: Final = 75.0
"""So long the charts are filled before the first picture."""
STEP_S: Final = 30.0
"""A step of the drawn graph: its middle is under way when the pictures are taken."""


def take(folder: Path, work_s: float) -> None:
    """Takes all pictures. Raises RuntimeError for one that is too large or whose page logged an error."""
    folder.mkdir(parents=True, exist_ok=True)
    with Cluster(3) as cluster, browser() as chromium:
        urls = [node.url for node in cluster.nodes.values()]
        with at_work(urls), Client(urls) as client:
            ids = fill(client, STEP_S)
            first = Watched(chromium, cluster.leader().url)
            first.open("cluster")
            first.page.wait_for_timeout(work_s * 1000)
            for name, place, scheme in PICTURES:
                page = Watched(chromium, cluster.leader().url, viewport=SIZE, color_scheme=scheme)
                page.open(place.format(**ids))
                page.page.wait_for_timeout(1_500)
                size = len(page.page.screenshot(path=folder / f"{name}.png"))
                if size > BYTES_MAX or page.errors:
                    raise RuntimeError(f"{name}: {size:,} bytes of {BYTES_MAX:,}; errors: {page.errors}")
                print(f"{folder / name}.png: {size:,} bytes")
                page.close()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--out", type=Path, default=Path("docs/images"))
    parser.add_argument("--work", type=float, default=WORK_S, metavar="SECONDS", help="how long the charts are filled before")
    given = parser.parse_args()
    if missing():
        print(missing(), file=sys.stderr)
        return 1
    take(given.out, given.work)
    return 0


if __name__ == "__main__":
    sys.exit(main())
