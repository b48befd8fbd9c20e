"""An agent that keeps failing one task type stops getting that type, and gets another chance later."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told

from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.reliability import PAUSE_FIRST_US, STREAK_MIN

ABLE, WEAK = 0, 1
ACME, GLOBEX, INITECH = 2, 3, 4
"""The classes of the type `a` for three tenants."""


class TwoAgents:
    """The agent ABLE has the better score for both task types, whatever its success rate."""

    def __init__(self):
        levels = enumerate((10_000, 100))
        agents = [agent_told(n, resources=[["slots", 1]], capabilities=[["ocr", level]]) for n, level in levels]
        classes = [class_told(n, task_type=name, capabilities=[["ocr", 0, 1000]]) for n, name in enumerate("ab")]
        classes += [classes[0] | {"klass": n, "owner": f"tenant-{n}"} for n in (ACME, GLOBEX, INITECH)]
        self.policy, self.now_us, self.tasks = Policy(), 0, 0
        self.policy.apply(FakeBatch(reset=True, told_classes=classes, told_agents=agents), 0)

    def tell(self, op, **row):
        self.policy.apply(FakeBatch(rows=[{"op": op, "task": self.tasks, **row}]), self.now_us)

    def start(self, klass=0, is_retry=False):
        self.tasks += not is_retry
        self.tell("ready", klass=klass, epoch=int(is_retry))
        decisions = self.policy.decide(self.now_us)
        return decisions and int.from_bytes(decisions.agents, "little")

    def run(self, success, **task):
        agent = self.start(**task)
        self.tell("freed", agent=agent, run_us=1000, success=success)
        return agent

    def fail_repeatedly(self, **task):
        return {self.run(False, **task) for _ in range(STREAK_MIN)}


def test_a_retry_prefers_another_agent():
    fleet = TwoAgents()
    assert [fleet.run(False), fleet.run(True, is_retry=True), fleet.run(True)] == [ABLE, WEAK, ABLE]


def test_a_failing_agent_is_paused_for_that_type_even_if_the_other_is_busy():
    fleet = TwoAgents()
    assert fleet.fail_repeatedly() == {ABLE}
    assert [fleet.start(), fleet.start(), fleet.start(klass=1)] == [WEAK, None, ABLE]


def test_the_pause_doubles_until_the_agent_succeeds():
    fleet, chosen = TwoAgents(), []
    fleet.fail_repeatedly()
    for success in (False, True, True):
        fleet.now_us += PAUSE_FIRST_US
        chosen.append(fleet.run(success))
    assert [*chosen, fleet.run(False), fleet.run(True)] == [ABLE, WEAK, ABLE, ABLE, ABLE]


def test_no_pause_applies_if_every_agent_fails():
    fleet = TwoAgents()
    assert [fleet.fail_repeatedly() for _ in range(3)] == [{ABLE}, {WEAK}, {ABLE}]


def test_a_type_that_often_fails_needs_a_longer_streak():
    fleet = TwoAgents()
    assert {fleet.run(success) for success in (False, False, True, False, False, False, True)} == {ABLE}


def test_the_attempts_of_one_bad_task_pause_no_agent():
    fleet = TwoAgents()
    fleet.tell("taken", agent=WEAK)
    assert {fleet.run(False, is_retry=attempt > 0) for attempt in range(2 * STREAK_MIN)} == {ABLE}


def test_one_tenants_failures_pause_the_agent_only_for_that_tenant():
    fleet = TwoAgents()
    assert fleet.fail_repeatedly(klass=ACME) == {ABLE}
    assert [fleet.run(True, klass=tenant) for tenant in (ACME, GLOBEX, ACME)] == [WEAK, ABLE, WEAK]


def test_an_agent_that_fails_other_tenants_too_is_paused_after_two_failures():
    fleet = TwoAgents()
    fleet.fail_repeatedly(klass=ACME)
    assert [fleet.run(False, klass=GLOBEX) for _ in range(3)] == [ABLE, ABLE, WEAK]


def test_a_pause_holds_while_another_tenant_waits():
    fleet = TwoAgents()
    fleet.fail_repeatedly(klass=ACME)
    assert [fleet.start(klass=ACME), fleet.start(klass=ACME), fleet.start(klass=GLOBEX)] == [WEAK, None, ABLE]


def test_an_agent_that_fails_the_tasks_of_several_tenants_is_paused_for_all():
    fleet = TwoAgents()
    assert [fleet.run(False, klass=tenant) for tenant in (ACME, GLOBEX, INITECH, 0)] == [ABLE] * STREAK_MIN + [WEAK]


def test_one_tenants_failures_do_not_renew_a_pause_for_all():
    fleet = TwoAgents()
    for tenant in (ACME, GLOBEX, INITECH):
        fleet.run(False, klass=tenant)
    fleet.now_us += PAUSE_FIRST_US
    assert [fleet.run(False, klass=ACME), fleet.run(True, klass=GLOBEX)] == [ABLE, ABLE]
