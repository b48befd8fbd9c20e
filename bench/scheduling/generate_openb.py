"""Generates a GPU cluster and a workload in the format of the `openb` benchmark, for use without the public data."""

from pathlib import Path

import numpy as np

NODES = ((96_000, 393_216, 8, "G2"), (104_000, 524_288, 2, "T4"), (32_000, 131_072, 4, "V100"), (16_000, 122_880, 2, "P100"))
"""Node types, as (CPU in thousandths, memory in MiB, number of GPUs, GPU model)."""
PARTS = (0, 200, 300, 460, 500, 700, 810, 1000, 1000)
"""The GPU requests that pods can make, in thousandths of a GPU. A pod with 0 needs no GPU."""


def write(folder: Path, seed: int, nodes: int, pods: int) -> None:
    """Writes a node list and a workload called `made`. The output is determined by the seed."""
    rng = np.random.default_rng(seed)
    lines = ["sn,cpu_milli,memory_mib,gpu,model"]
    for number in range(nodes):
        cpu, memory, gpus, model = NODES[rng.integers(len(NODES))]
        lines.append(f"node-{number},{cpu},{memory},{gpus},{model}")
    (folder / "openb_node_list_gpu_node.csv").write_text("\n".join(lines) + "\n")
    lines = ["name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec"]
    for number in range(pods):
        part = int(rng.choice(PARTS))
        gpus = 0 if part == 0 else int(rng.choice([2, 4, 8])) if part == 1000 and rng.random() < 0.05 else 1
        cpu, memory = int(rng.choice([2000, 4000, 8000, 12_000])), int(rng.choice([4096, 16_384, 30_517]))
        lines.append(f"pod-{number},{cpu},{memory},{gpus},{part},")
    (folder / "openb_pod_list_made.csv").write_text("\n".join(lines) + "\n")
