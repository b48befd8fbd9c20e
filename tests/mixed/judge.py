"""Judges a run by its tasks, its documents, its payments and the state of its nodes."""

import json
import re
from collections import Counter

from taskquorum import Task
from tests.mixed.deployment import MEMORY_BYTES, NODES
from tests.mixed.jobs import BUDGET, DEVICE_MILLI, GPUS, STOCK
from tests.mixed.world import BANK, BROKEN_MODEL
from tests.support.waiting import until

LOST_GUARD_ERRORS = ("claim_lost", "lock_interrupted")
"""A task releases its claims and locks when it ends, so a retry by the operator may fail with these codes."""
REPLAY_ERRORS = ("step_changed", "input_changed", "replay_diverged", "step_ambiguous", "step_changes_input")
"""The programs never change, so not even a cancellation excuses these codes."""
IDLE_METRICS = ("live_tasks", "slots_taken", "backlog_bytes")
ALARMING_LOG = re.compile("Traceback|panicked|quarantin")
RELEASE_S = 15
EVENTS_SHOWN = 40
STUCK_SHOWN = 10


class Judge:
    def __init__(self, deployment, client, load, operator):
        self.deployment = deployment
        self.world = deployment.world
        self.client = client
        self.load = load
        self.operator = operator
        self.completed = 0

    def violations(self):
        stock = self.client.kv_get(STOCK).value
        yield from self._check_stock(stock)
        yield from self._check_payments()
        yield from self._check_jobs(stock)
        if unfinished := self.operator.unfinished():
            for task in unfinished[-STUCK_SHOWN:]:
                yield f"stuck: one of {len(unfinished)} unfinished tasks is {self._evidence(task.id)}"
        else:
            yield from self._check_claims_and_gpus()
            yield from self._check_idle_cluster()
        yield from self._check_processes()

    def _check_stock(self, stock):
        for line in self.load.acknowledged_lines:
            if line not in stock:
                yield f"lost update: the key {STOCK} lacks the acknowledged line {line}"
        for line, count in Counter(stock).items():
            if count > 1:
                yield f"repeated update: the key {STOCK} has the line {line} {count} times"

    def _check_payments(self):
        for receipt, count in Counter(self.world.lines(BANK)).items():
            if count > 1:
                yield f"effect: {count} payments were made by {self._evidence(receipt.split()[1])}"

    def _check_jobs(self, stock):
        found_ids = {task.id for task in self.client.search(top_level=True)} & self.load.jobs.keys()
        for task_id in self.load.accepted_ids - found_ids:
            yield f"lost task: {task_id} was accepted, but is not listed"
        for task_id in found_ids:
            task = self.client.get(task_id)
            if task.succeeded:
                self.completed += 1
                yield from self._check_completed(task, stock)
            elif task.ended and not self._may_have_failed(task):
                yield f"failure: {self._evidence(task_id)}"
        if 2 * self.completed <= len(found_ids):
            yield f"too little work: only {self.completed} of {len(found_ids)} jobs have completed"

    def _check_completed(self, task, stock):
        job = self.load.jobs[task.id]
        paid_lines = {receipt.split()[0] for receipt in self.world.lines(BANK)}
        if task.result != job.result:
            yield f"result: {task.result!r:.100} was returned by {self._evidence(task.id)}"
        for change in job.changes:
            line = change["line"]
            document = change["document"]
            if line not in (stock if document == STOCK else self.world.lines(document)):
                yield f"lost update: {document} lacks the line {line} of {self._evidence(task.id)}"
            if line not in paid_lines:
                yield f"effect: the line {line} was not paid by {self._evidence(task.id)}"

    def _may_have_failed(self, task):
        code = task.error["code"] if task.error else None
        if task.id in self.operator.cancelled_ids:
            return code not in REPLAY_ERRORS
        has_lost_guard = task.id in self.operator.retried_ids and code in LOST_GUARD_ERRORS
        return has_lost_guard or BROKEN_MODEL in json.dumps(task.error)

    def _check_claims_and_gpus(self):
        """Runs a task on each agent that needs every claim and all of the agent's GPUs."""
        milli = GPUS * DEVICE_MILLI
        writes = ["document-*", f"state/{STOCK}"]
        for agent_id in self.deployment.agents:
            task = Task("train", milli, writes=writes, resources={"gpu_milli": milli}, agent_labels={"name": agent_id})
            probe_id = self.load.timeline.retry(self.client.submit, task).id
            if not _comes_true(lambda probe_id=probe_id: self.client.get(probe_id).succeeded):
                yield f"held: a claim or a GPU of {agent_id} is not free for {self._evidence(probe_id)}"
                self.client.cancel(probe_id, kill=True)

    def _check_idle_cluster(self):
        if not _comes_true(lambda: not self.client.locks().items):
            yield f"held: the locks {self.client.locks().items}"
        if reserved := self.client.budget(BUDGET)["units"]["money"]["reserved"]:
            yield f"held: {reserved} of the budget"
        if not _comes_true(lambda: not self._busy_metrics()):
            yield f"held: the idle nodes report {self._busy_metrics()}"
        if not _comes_true(lambda: self.client.verify()["agrees"]):
            yield "divergence: the states of the nodes differ"

    def _busy_metrics(self):
        return {
            f"{name} {metric}": value
            for name in NODES
            for metric, value in self.deployment.metrics(name).items()
            if metric in IDLE_METRICS and value
        }

    def _check_processes(self):
        for name in self.deployment.processes:
            self.deployment.inspect(name)
        for name, peak_bytes in self.deployment.peak_bytes.items():
            if peak_bytes >= MEMORY_BYTES:
                yield f"memory: {name} has used {peak_bytes >> 20} MiB, but its limit is {MEMORY_BYTES >> 20} MiB"
            if alarming := [line for line in self.world.lines(f"{name}.log") if ALARMING_LOG.search(line)]:
                yield f"log: {name} has written {alarming[0]:.300}"

    def _evidence(self, task_id):
        task = self.client.get(task_id, include=["events"])
        lines = [
            f"the {task.status} {task['task_type']} task {task_id}",
            f"  error: {json.dumps(task.error):.500}",
            f"  explain: {json.dumps(self.client.explain(task_id)):.900}",
        ]
        for event in task.raw["events"][-EVENTS_SHOWN:]:
            lines.append(f"  {event['revision']:>8} {event['type']} {event['reason'] or ''}")
        return "\n".join(lines)


def _comes_true(condition):
    try:
        return until(condition, "the cluster is idle", RELEASE_S)
    except TimeoutError:
        return False
