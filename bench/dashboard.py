"""Measures the load time and size of the dashboard's first view: `python -m bench.dashboard`.

Each load uses a new browser context with an empty cache, on a cluster of three nodes that is running tasks.
"""

import argparse
import statistics
import sys
from typing import Any

from taskquorum import Client
from tests.support.browser import Watched, browser, missing
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.stage import at_work, fill


def load(chromium: Any, url: str) -> tuple[float, int]:
    """Opens the first view. Returns the milliseconds until its list was drawn, and the bytes that were transferred."""
    watched = Watched(chromium, url)
    try:
        watched.open()
        watched.page.get_by_role("region", name="Tasks").wait_for()
        drawn_ms = watched.page.evaluate("performance.getEntriesByName('first-view')[0].startTime")
        return drawn_ms, watched.transferred_bytes()
    finally:
        watched.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loads", type=int, default=9, help="number of page loads (default: 9)")
    loads = max(1, parser.parse_args().loads)
    if missing():
        sys.exit(missing())
    with Cluster(3, timers=PRODUCT_TIMERS) as cluster, browser() as chromium:
        urls = [node.url for node in cluster.nodes.values()]
        with at_work(urls), Client(urls) as client:
            client.wait(fill(client, seconds=1)["graph"])
            times, sizes = zip(*(load(chromium, cluster.follower().url) for _ in range(loads)), strict=True)
    print(f"load time: median {statistics.median(times):.0f} ms, from {min(times):.0f} to {max(times):.0f} ms (target: 1,000 ms)")
    print(f"transferred: at most {max(sizes) / 1000:.0f} kB (target: 300 kB)")


if __name__ == "__main__":
    main()
