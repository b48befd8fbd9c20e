"""Submits jobs, updates the shared key from outside any task, and fills the nodes' memory."""

from functools import partial

from taskquorum import Task
from tests.mixed.deployment import NODES
from tests.mixed.jobs import STOCK, generate

SUBMIT_INTERVAL_S = 0.25
BALLAST_TASK_BYTES = 3000
BALLAST_TASKS_MAX = 9000


class Load:
    """Each public method runs in a thread of its own until `is_over` is set."""

    def __init__(self, deployment, client, timeline, is_over):
        self.deployment = deployment
        self.client = client
        self.timeline = timeline
        self.is_over = is_over
        self.jobs = {}
        self.accepted_ids = set()
        self.acknowledged_lines = []

    def submit_jobs(self, dice):
        job = None
        while not self.is_over.wait(SUBMIT_INTERVAL_S):
            job = job or generate(dice, f"job-{len(self.jobs)}")
            # A submit that fails may still have created the task.
            self.jobs[job.task.id] = job
            with self.timeline.tolerating_errors():
                self.client.submit(job.task)
                self.accepted_ids.add(job.task.id)
                job = None

    def update_stock(self, dice):
        number = 0
        while not self.is_over.wait(dice.uniform(0.5, 2)):
            number += 1
            line = f"client-{number}"
            with self.timeline.tolerating_errors():
                self.client.transaction(partial(_add_line, line))
                self.acknowledged_lines.append(line)

    def fill_memory(self, dice):
        """Adds more children than fit, so that submits are refused and parents have to wait."""
        while not self.is_over.wait(dice.uniform(5, 12)):
            with self.timeline.tolerating_errors():
                capacity_bytes = self.deployment.metrics(dice.choice(NODES))["backlog_capacity_bytes"]
                count = min(BALLAST_TASKS_MAX, round(1.3 * capacity_bytes / BALLAST_TASK_BYTES))
                self.client.submit(Task("hoard", count, priority=9))
                self.timeline.note("fill memory", f"{count} tasks")
            self.is_over.wait(dice.uniform(4, 8))
            self.timeline.retry(self.client.cancel_many, task_type="hoard")
            self.timeline.note("free memory", "all hoards")


def _add_line(line, txn):
    txn.put(STOCK, [*txn.get(STOCK), line])
