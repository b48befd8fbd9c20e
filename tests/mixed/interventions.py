"""Cancels, retries and reschedules random tasks and drains agents, as an operator would."""

from itertools import islice

from tests.mixed.jobs import TASK_TYPES
from tests.mixed.world import BANK

ACTIONS = ("cancel", "kill", "cancel child", "retry", "retry", "reschedule", "drain")
ACTIVE = "running,waiting,delayed,ready"
STOPPED = "failed,parked,cancelled"
UNFINISHED = f"{ACTIVE},blocked,assigned,cancelling,input_required,parked"
CANDIDATES_MAX = 30
UNFINISHED_MAX = 1000


class Operator:
    def __init__(self, deployment, client, timeline, is_over):
        self.deployment = deployment
        self.client = client
        self.timeline = timeline
        self.is_over = is_over
        # The jobs in which a task was cancelled, and the jobs that were retried.
        self.cancelled_ids = set()
        self.retried_ids = set()

    def intervene(self, dice):
        while not self.is_over.wait(dice.uniform(0.2, 0.8)):
            action = dice.choice(ACTIONS)
            with self.timeline.tolerating_errors():
                if action == "drain":
                    self._drain(dice.choice(list(self.deployment.agents)))
                elif tasks := self._candidates(action, dice.choice(list(TASK_TYPES))):
                    self._apply(action, dice.choice(tasks), dice)

    def _drain(self, agent_id):
        self.timeline.note("drain", agent_id)
        self.client.drain_agent(agent_id)
        self.is_over.wait(1)
        self.client.drain_agent(agent_id, drain=False)

    def _candidates(self, action, task_type):
        status = STOPPED if action == "retry" else ACTIVE
        found = self.client.search(status=status, task_type=task_type, top_level=action != "cancel child")
        return list(islice(found, CANDIDATES_MAX))

    def _apply(self, action, task, dice):
        self.timeline.note(action, f"{task['task_type']} {task.id}, which is {task.status}")
        if action == "reschedule":
            self.client.reschedule(task.id, priority=dice.choice([0, 9]))
        elif action == "retry":
            self.retried_ids.add(task.id)
            self.client.retry(task.id)
        else:
            self.cancelled_ids.add(self._job_id(task))
            self.client.cancel(task.id, kill=action == "kill", grace_ms=2000)

    def _job_id(self, task):
        parent_id = task["parent_task_id"]
        return self._job_id(self.client.get(parent_id)) if parent_id else task.id

    def restore_agents(self):
        for agent_id in self.deployment.agents:
            self.timeline.retry(self.client.drain_agent, agent_id, drain=False)
            self.timeline.retry(self.client.reset_agent, agent_id)

    def unfinished(self):
        return list(islice(self.client.search(status=UNFINISHED), UNFINISHED_MAX))

    def attend(self):
        """Retries parked tasks and answers questions about payments. Returns whether all tasks have ended."""
        tasks = self.timeline.retry(self.unfinished)
        for task in tasks:
            with self.timeline.tolerating_errors():
                if task.status == "parked":
                    self.timeline.note("unpark", task.id)
                    self.retried_ids.add(self._job_id(task))
                    self.client.retry(task.id)
                elif task.status == "input_required":
                    self.timeline.note("answer", task.id)
                    self.client.give_input(task.id, any(task.id in receipt for receipt in self.deployment.world.lines(BANK)))
        return not tasks
