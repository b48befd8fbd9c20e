"""Measures whether the dashboard stays smooth with a graph of 10,000 tasks and 1,000 submits per second.

`python -m bench.smooth` prints the frame times and the browser's long tasks (over 50 ms) for four views. It takes about a minute.
"""

import sys
import threading
import time
from typing import Final

from bench.cluster import WarmCluster
from taskquorum import Client, Dag, Task
from tests.support.browser import Watched, browser, missing

GRAPH_TASKS: Final = 10_000
GRAPH_WIDTH: Final = 1_000
BATCH: Final = 250
BATCH_S: Final = 0.25
VIEW_MS: Final = 10_000

_WATCH: Final = """() => {
  window.frames_ = []; window.long_ = [];
  new PerformanceObserver((list) => list.getEntries().forEach((one) => long_.push(one.duration))).observe({type: "longtask"});
  let last = performance.now();
  const frame = (at) => { frames_.push(at - last); last = at; requestAnimationFrame(frame); };
  requestAnimationFrame(frame);
}"""


def _submit(urls: list[str], stop: threading.Event, count: list[int]) -> None:
    """Submits tasks that no agent takes until `stop` is set."""
    with Client(urls) as client:
        while not stop.is_set():
            began = time.monotonic()
            client.submit_many([Task("nobody")] * BATCH)
            count[0] += BATCH
            stop.wait(max(0.0, BATCH_S - (time.monotonic() - began)))


def main() -> int:
    if missing():
        print(missing(), file=sys.stderr)
        return 1
    dag = Dag()
    for number in range(GRAPH_TASKS - 1):
        before = [f"t{number - GRAPH_WIDTH}"] if number >= GRAPH_WIDTH else []
        dag.add(Task("nobody", name=f"t{number}", dependencies=before))
    with WarmCluster(3) as cluster, browser() as chromium:
        urls = [node.url for node in cluster.nodes.values()]
        with Client(urls) as client:
            graph = client.submit(dag).id
        for view in ("tasks", f"graphs/{graph}", "activity", "cluster"):
            page, stop, count = Watched(chromium, cluster.follower().url), threading.Event(), [0]
            page.open(view)
            page.page.evaluate(_WATCH)
            load = threading.Thread(target=_submit, args=(urls, stop, count))
            load.start()
            page.page.wait_for_timeout(VIEW_MS)
            frames, long = sorted(page.page.evaluate("frames_")), page.page.evaluate("long_")
            stop.set()
            load.join()
            page.close()
            p99 = frames[len(frames) * 99 // 100]
            shown = f"frame p50 {frames[len(frames) // 2]:.0f} ms, p99 {p99:.0f} ms, longest {frames[-1]:.0f} ms"
            print(f"{view.split('/')[0]:9} {count[0] * 1000 // VIEW_MS} submits/s: {shown}; {len(long)} long tasks", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
