"""Transactions over several lists happen whole and one after the other, while nodes are killed, stopped and cut off.

A run is 20,000 appends and reads by 12 clients, each asking any node, under the faults of suite `linear`. The history is checked
by `trust/append.py`: no anomaly of Adya's, also in real time, and at the end every acknowledged append is there, on all nodes. A
violation keeps the history.
"""

import asyncio
from pathlib import Path

import orjson

from testkit.cluster import Cluster, until
from trust.append import Anomaly, Read, Txn, check, lost
from trust.append_clients import Lists
from trust.history import History
from trust.suite import Counts, Suite, Violation
from trust.suites.linear import Clients, Faults, make_cluster
from trust.verify import CONVERGE_S, converged

OPERATIONS = 20_000


class AppendClients(Clients):
    """The clients of lists in the thread of those of suite `linear`."""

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
    """Writes the history, one transaction a line in the order in which anomalies number them."""
    with path.open("wb") as file:
        for txn in clients.lists.history:
            file.write(orjson.dumps(txn) + b"\n")
    shown = "\n".join(f"{anomaly.kind}: {anomaly.text[:2000]}" for anomaly in anomalies[:5])
    raise Violation(f"{len(anomalies)} anomalies, the history is in {path}\n{shown}")


def record(seed: int, workdir: Path, operations: int = OPERATIONS) -> Counts:
    """One run and its check. Raises [`Violation`] for an anomaly, a lost append, or nodes that differ at the end."""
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
    # What is there at the end was read after everything else.
    end_us = max(txn.returned_us for txn in history) + 1
    last = [Txn(end_us, end_us, "ok", [Read(name, elements)]) for name, elements in clients.final.items()]
    anomalies = check([*history, *last]) + lost(history, clients.final)
    if anomalies:
        keep(workdir / "history.jsonl", clients, anomalies)
    done = sum(txn.outcome == "ok" for txn in history)
    return {"operations": asked.operations, "transactions": done, "unknown": asked.unknown, **faults.counts}


def _converge(cluster: Cluster) -> None:
    try:
        until(lambda: converged(cluster.nodes.values()), "all nodes have applied the same", CONVERGE_S)
    except TimeoutError as error:
        raise Violation(str(error)) from error


SUITE = Suite(name="append", title="transactions over several lists under the faults of `linear`", full=50, cut=1, run_one=record)
