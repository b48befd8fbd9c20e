"""Ready tasks that no live agent can take, however long they wait: queried from the leader's policy, which alone has the data.

A busy agent counts as able. A suspected or draining one does not; the alert's delay is longer than that usually lasts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from taskquorum_server.scheduling.policy import Policy

CLASSES_MAX: Final = 64
"""Classes of tasks that are checked, those with the most tasks first: each costs some operations over all agents."""


class Unplaceable(NamedTuple):
    """How many, and of which types."""

    tasks: int = 0
    types: tuple[str, ...] = ()


def unplaceable(policy: Policy, now_us: int) -> Unplaceable:
    """For `Services.query_policy`."""
    # On a node that leads they are loaded.
    import numpy as np

    from taskquorum_server.scheduling import columns as col
    from taskquorum_server.scheduling.explain import tests_of

    view = policy.view
    if not view.queued:
        return Unplaceable()
    queued = np.isin(view.tasks.state, (col.QUEUED, col.STALLED, col.GATHERED))
    waiting = np.bincount(view.tasks.klass[queued])
    most = np.argsort(-waiting, kind="stable")[:CLASSES_MAX]
    tasks, types = 0, dict[str, None]()
    for klass in most[waiting[most] > 0].tolist():
        able = np.ones(view.fleet.agent_count, np.bool_)
        for test in tests_of(view, klass):
            if test.constraint != "busy":
                able &= test.met
        if not able.any():
            tasks += int(waiting[klass])
            types[view.fleet.class_spec(klass).task_type] = None
    return Unplaceable(tasks, tuple(types))
