"""Finds the ready tasks that no live agent can ever run. Only the leader's policy has the data for this.

A busy agent counts as able to run a task. A suspected or draining agent does not, but those states usually end before the alert's
delay has passed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from taskquorum.common.protocol import VERSION_LABEL

if TYPE_CHECKING:
    from taskquorum_server.scheduling.policy import Policy

CLASSES_MAX: Final = 64
"""Maximum number of task classes to check, starting with the largest. Each class costs several passes over all agents."""


class Unplaceable(NamedTuple):
    """The number of ready tasks that no agent can run, and their task types."""

    tasks: int = 0
    types: tuple[str, ...] = ()
    handed_back: bytes = b""
    """The id of one of these tasks that an agent has handed back, if there is one."""


def unplaceable(policy: Policy, now_us: int) -> Unplaceable:
    """Counts the ready tasks that no agent can run. Pass this function to `PolicyQueries.submit`."""
    # These imports are slow, so they are deferred. The policy thread has already loaded them when this function runs.
    import numpy as np

    from taskquorum_server.scheduling import columns as col
    from taskquorum_server.scheduling.explain import tests_of

    view = policy.view
    if not view.queued:
        return Unplaceable()
    queued = np.isin(view.tasks.state, (col.QUEUED, col.STALLED, col.GATHERED))
    waiting = np.bincount(view.tasks.klass[queued])
    most = np.argsort(-waiting, kind="stable")[:CLASSES_MAX]
    tasks = 0
    types = dict[str, None]()
    handed_back = b""
    for klass in most[waiting[most] > 0].tolist():
        able = np.ones(view.fleet.agent_count, np.bool_)
        for test in tests_of(view, klass):
            if test.constraint != "busy":
                able &= test.met
        if not able.any():
            tasks += int(waiting[klass])
            types[view.fleet.class_spec(klass).task_type] = None
            if not handed_back and dict(view.fleet.class_spec(klass).labels).get(VERSION_LABEL, "").startswith("!"):
                handed_back = view.task_id(np.flatnonzero(queued & (view.tasks.klass == klass))[:1])
    return Unplaceable(tasks, tuple(types), handed_back)
