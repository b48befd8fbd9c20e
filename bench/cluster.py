"""The cluster that benches measure."""

from testkit.cluster import Cluster, until


class WarmCluster(Cluster):
    """Has started once all nodes have their machine code: they are ready earlier, and a bench would time the loading."""

    def start(self) -> None:
        super().start()
        for node in self.alive:
            until(node.has_machine_code, f"{node.name} has loaded the kernels that `make build` compiles", 120)
