"""Measures blob transfers through three real nodes and the SDK: `python -m bench.blobs [--gigabytes 10]`.

Files of 1 GB are uploaded while another client writes small keys. Two nodes then lose their disks and are replaced in turn, the
third is killed, and all files are downloaded and compared. The benchmark needs three times the uploaded size in disk space, and
exits with 1 if a blob is missing or differs.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import quantiles
from typing import Any, Final

import psutil

from taskquorum import Blob, Client
from tests.support.blobs import replace, wait_copied
from tests.support.cluster import PRODUCT_TIMERS, Cluster

FILE_BYTES: Final = 1_000_000_000
SAMPLE_S: Final = 0.05
WRITE_PAUSE_S: Final = 0.02


@contextmanager
def peak_memory(cluster: Cluster) -> Iterator[dict[str, int]]:
    """Measures the peak resident memory of any node and of this process during the block, in MB."""
    peaks, stop = {"node_mb": 0, "client_mb": 0}, threading.Event()

    def sample() -> None:
        while True:
            for name, pid in [("client_mb", os.getpid()), *(("node_mb", node.pid) for node in cluster.alive)]:
                try:
                    peaks[name] = max(peaks[name], psutil.Process(pid).memory_info().rss // 1_000_000)
                except psutil.NoSuchProcess:
                    continue
            if stop.wait(SAMPLE_S):
                return

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield peaks
    finally:
        stop.set()
        thread.join()


@contextmanager
def small_writes(cluster: Cluster) -> Iterator[dict[str, float]]:
    """Measures the latency of another client's small writes during the block."""
    figures: dict[str, float] = {}
    times, stop = [], threading.Event()

    def write() -> None:
        with Client(cluster.servers) as client:
            while not stop.wait(WRITE_PAUSE_S):
                began = time.perf_counter()
                client.kv_put("small", 1)
                times.append((time.perf_counter() - began) * 1000)

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield figures
    finally:
        stop.set()
        thread.join()
    cuts = quantiles(times, n=100)
    figures |= {"p50_ms": round(cuts[49], 1), "p99_ms": round(cuts[98], 1), "max_ms": round(max(times), 1)}


def make_file(path: Path) -> None:
    block = os.urandom(FILE_BYTES // 250)
    with path.open("wb") as file:
        for _ in range(250):
            file.write(block)
        os.fsync(file.fileno())


def upload(cluster: Cluster, path: Path, count: int) -> tuple[list[Blob], dict[str, Any]]:
    blobs, memory, began = [], [], time.monotonic()
    with Client(cluster.servers) as client, small_writes(cluster) as beside:
        for number in range(count):
            with path.open("r+b") as file:
                file.write(os.urandom(16))
            with peak_memory(cluster) as peaks:
                blobs.append(client.upload_blob(path))
            client.kv_put(f"file-{number}", blobs[-1])
            memory.append(peaks)
        wait_copied(cluster, *blobs, timeout_s=600)
    by_gigabyte = {name: [peaks[name] for peaks in memory] for name in memory[0]}
    return blobs, {"mb_per_s": round(count * 1000 / (time.monotonic() - began)), **by_gigabyte, "small_writes": beside}


def download(cluster: Cluster, path: Path, blobs: list[Blob]) -> dict[str, Any]:
    whole, seconds = 0, 0.0
    with Client([node.url for node in cluster.alive]) as client, peak_memory(cluster) as peaks:
        for number, blob in enumerate(blobs):
            began = time.monotonic()
            client.download_blob(client.kv_get(f"file-{number}").value, path)
            seconds += time.monotonic() - began
            with path.open("rb") as file:
                whole += hashlib.file_digest(file, "sha256").hexdigest() == blob.sha256
    return {"whole": whole, "of": len(blobs), "mb_per_s": round(len(blobs) * 1000 / seconds), **peaks}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--gigabytes", type=int, default=10)
    count = parser.parse_args().gigabytes
    # Without this, nodes would load the compiled kernels during the run, which would count as memory growth.
    os.environ["TASKQUORUM_SMALL"] = "1"
    with Cluster(3, timers=PRODUCT_TIMERS) as cluster:
        make_file(path := cluster.directory / "file")
        with peak_memory(cluster) as idle, small_writes(cluster) as alone:
            time.sleep(5)
        print(json.dumps({"idle": {**idle, "small_writes": alone}}), flush=True)
        blobs, uploaded = upload(cluster, path, count)
        print(json.dumps({"upload": uploaded}), flush=True)
        first = cluster.leader()
        second, last = (node for node in cluster.alive if node is not first)
        for node in (first, second):
            began = time.monotonic()
            with peak_memory(cluster) as peaks:
                replace(cluster, node, timeout_s=count * 120)
            print(json.dumps({f"replace {node.name}": {"votes_after_s": round(time.monotonic() - began), **peaks}}), flush=True)
        last.kill()
        print(json.dumps({"download": (read := download(cluster, path, blobs))}), flush=True)
    return int(read["whole"] != count)


if __name__ == "__main__":
    sys.exit(main())
