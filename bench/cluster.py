"""Defines the cluster that benchmarks run against."""

from typing import Any

from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.waiting import until


class WarmCluster(Cluster):
    """A cluster whose `start` waits until the leader has loaded the compiled kernels, so that loading is not measured."""

    def __init__(self, nodes: int, **options: Any) -> None:
        super().__init__(nodes, timers=PRODUCT_TIMERS, **options)

    def start(self) -> None:
        super().start()
        until(lambda: self.leader(60).has_machine_code(), "the leader has loaded the kernels that `make build` compiles", 120)
