"""Checks that transactions over several lists are strictly serializable while nodes are killed, paused and partitioned.

In each run, 12 clients send 20,000 appends and reads to random nodes, under the faults of the `linear` suite.
`tests/fault_suites/append.py` then checks the history for Adya's anomalies, including their real-time variants. Every
acknowledged append must also be present on all nodes at the end. The history is kept if there is a violation.
"""

import asyncio
from pathlib import Path

import orjson

from tests.fault_suites.append import Anomaly, Read, Txn, check, lost
from tests.fault_suites.append_clients import Lists
from tests.fault_suites.history import History
from tests.fault_suites.suite import Counts, Suite, Violation
from tests.fault_suites.suites.linear import Clients, Faults, make_cluster
from tests.fault_suites.verify import CONVERGE_S, converged
from tests.support.cluster import Cluster
from tests.support.waiting import until

OPERATIONS = 20_000


class AppendClients(Clients):
    """Runs the list clients on a background thread, in the same way as the `linear` suite runs its clients."""

    lists: Lists
    final: dict[str, list[int]]

    async def _work(self) -> None:
        self.lists = Lists(self._run, self._recorded, list(self._cluster.nodes.values()), self._seed)
        clients = self.lists.clients()
        await self._until_full(clients)
        self.lists.over = True
        await asyncio.gather(*clients)
        self.final = await self.lists.final()


def keep(path: Path, clients: AppendClients, anomalies: list[Anomaly]) -> None:
    """Writes the history to `path` and raises `Violation`. Anomalies refer to transactions by zero-based line number."""
    with path.open("wb") as file:
        for txn in clients.lists.history:
            file.write(orjson.dumps(txn) + b"\n")
    shown = "\n".join(f"{anomaly.kind}: {anomaly.text[:2000]}" for anomaly in anomalies[:5])
    raise Violation(f"{len(anomalies)} anomalies, the history is in {path}\n{shown}")


def record(seed: int, workdir: Path, operations: int = OPERATIONS) -> Counts:
    """Performs and checks one run. Raises `Violation` for an anomaly, a lost append, or nodes that differ at the end."""
    nodes = workdir / "nodes"
    nodes.mkdir()
    with make_cluster(nodes, seed) as cluster, History(workdir / "asked.jsonl") as asked:
        clients = AppendClients(cluster, asked, f"append-{seed}", seed, operations, "")
        clients.start()
        faults = Faults(cluster, seed, clients.full)
        try:
            faults.run()
            cluster.wait_ready()
        finally:
            clients.finish()
        _converge(cluster)
    history = clients.lists.history
    # Add the final lists as reads that happen after all other transactions.
    end_us = max(txn.returned_us for txn in history) + 1
    last = [Txn(end_us, end_us, "ok", [Read(name, elements)]) for name, elements in clients.final.items()]
    anomalies = check([*history, *last]) + lost(history, clients.final)
    if anomalies:
        keep(workdir / "history.jsonl", clients, anomalies)
    done = sum(txn.outcome == "ok" for txn in history)
    return {"operations": asked.operations, "transactions": done, "unknown": asked.unknown, **faults.counts}


def _converge(cluster: Cluster) -> None:
    try:
        until(lambda: converged(cluster.nodes.values()), "all nodes have applied the same entries", CONVERGE_S)
    except TimeoutError as error:
        raise Violation(str(error)) from error


SUITE = Suite(name="append", title="transactions over several lists under the faults of `linear`", full=50, cut=1, run_one=record)
