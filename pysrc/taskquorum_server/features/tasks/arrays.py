"""Submits the items of a JSON array or NDJSON body. Each item is accepted or rejected independently.

The items are expanded and proposed in groups, and a group is built only after the previous group has been applied. A request's
memory use therefore does not grow with the number of tasks that it creates.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, cast

import msgspec
from msgspec import Raw

from taskquorum.errors import ProblemError
from taskquorum_server.auth import tenancy
from taskquorum_server.features.tasks import client_warnings, normalize, preview
from taskquorum_server.features.tasks.allowance import Allowance
from taskquorum_server.features.tasks.estimates import Estimates
from taskquorum_server.features.tasks.idempotency import partly_done
from taskquorum_server.features.tasks.normalize import Submit
from taskquorum_server.features.tasks.plain_arrays import PlainArray
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.submitting import body_field, propose_commands, propose_submits, submitted
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.http.caller import Caller
from taskquorum_server.http.tracing import Tracing
from taskquorum_server.node.node import Outcome
from taskquorum_server.process.turns import paced, paced_runs, pause


class ArraySubmit:
    """One request with several submits."""

    def __init__(self, call: Call, planning: NodeContext, tracing: Tracing, bodies: Sequence[bytes]) -> None:
        self._call = call
        self._planning = planning
        self._tracing = tracing
        self._bodies = bodies
        self._attached = client_warnings.of_request(call)
        self._allowance = Allowance()
        self._answers: list[bytes] = []
        """The response's items so far as JSON. Each piece has one or more of them, separated by commas."""
        self._answered = 0
        self._revision = 0
        self._items: list[Submit | ProblemError] = []
        self._warnings: dict[int, list[dict[str, Any]]] = {}

    def begin(self) -> None:
        """Submits the items and responds."""
        plain = None if self._attached else PlainArray.decode(self._bodies, self._call.tenant)
        pause()
        if plain and not self._planning.estimates.without_agent(plain.tenant, list(map(normalize.bare_task, plain.task_types))):
            self._submit_plain(plain)
        else:
            self._submit_next_group()

    def _submit_plain(self, plain: PlainArray) -> None:
        """Submits tasks that need no warning as one group. Rejected items are handled by the general path."""
        call = self._call

        def on_authorized(found: Sequence[ProblemError | None]) -> None:
            if any(found):
                self._items = [*plain.items()]
                self._on_authorized(found)
            else:
                propose_commands(call, self._tracing, call.node.propose, plain, self._bodies, on_applied)

        def on_applied(outcomes: Sequence[Outcome]) -> None:
            if (answers := plain.answers(outcomes)) is None:
                self._items = [*plain.items()]
                self._on_applied(outcomes)
            else:
                self._respond(answers, max([outcome.revision for outcome in outcomes]))

        tenancy.authorize_commands(call, plain, on_authorized)

    def _submit_next_group(self) -> None:
        """Submits the next group of items, and responds after the last group."""
        call = self._call
        items = self._items = normalize.batch(self._bodies, self._planning, call.tenant, self._answered, self._allowance)
        for position, item in enumerate(items if self._attached else (), self._answered):
            if isinstance(item, Submit):
                client_warnings.attach(self._attached, item, position)
        for position in paced(_positions_to_preview(self._planning.estimates, items)):
            try:
                self._warnings[position] = preview.find_warnings(self._planning.estimates, cast(Submit, items[position]), None)
            except ProblemError as problem:
                items[position] = problem.with_traceback(None)
        tenancy.authorize_commands(call, [item.command for item in items if isinstance(item, Submit)], self._on_authorized)

    def _on_authorized(self, found: Sequence[ProblemError | None]) -> None:
        if any(found):
            refusals = iter(found)
            self._items = [(next(refusals) or item) if isinstance(item, Submit) else item for item in self._items]
        if accepted := [item for item in self._items if isinstance(item, Submit)]:
            propose_submits(self._call, self._tracing, self._call.node.propose, accepted, self._on_applied)
        else:
            self._on_applied(())

    def _on_applied(self, outcomes: Sequence[Outcome]) -> None:
        self._add_answers(outcomes)
        call = self._call
        if self._answered == len(self._bodies):
            self._respond(b",".join(self._answers), self._revision)
        elif call.request.body:  # The request body is cleared when the client disconnects, so stop in that case.
            if outcomes:
                self._call = _PartlyDoneCall(call)
            # Continue from a callback instead of calling directly, so that this group's memory is freed first and the stack does
            # not grow.
            call.node.await_read_index(self._submit_next_group, self._call.fail)

    def _respond(self, answers: bytes, revision: int) -> None:
        revision = revision or self._call.state.task_status(bytes(16))[0]
        self._call.object({"items": Raw(b"[%b]" % answers), "revision": revision}, revision, 202)

    def _add_answers(self, outcomes: Sequence[Outcome]) -> None:
        remaining = iter(outcomes)
        items = self._items
        warnings = self._warnings
        for positions in paced_runs(range(len(items))):
            answers: list[dict[str, Any]] = []
            for position in positions:
                if not isinstance(item := items[position], Submit):
                    answers.append({"error": problems.document(item)})
                elif (outcome := next(remaining)).refusal:
                    answers.append({"error": problems.document(problems.from_outcome(outcome, body_field(item, outcome.field)))})
                else:
                    answers.append(submitted(self._call.state, item, outcome, warnings.get(position, ())))
                    answers[-1]["revision"] = outcome.revision
            self._answers.append(msgspec.json.encode(answers)[1:-1])
        self._answered += len(items)
        self._revision = max([self._revision, *[outcome.revision for outcome in outcomes]])
        self._items = []
        self._warnings = {}


class _PartlyDoneCall(Call):
    """Wraps a batch request of which some items have already been applied. A later error is reported as "outcome unknown", so
    that the client does not assume that nothing was submitted.
    """

    __slots__ = ()

    def __init__(self, call: Call) -> None:
        for name in (*Caller.__slots__, *Call.__slots__):
            setattr(self, name, getattr(call, name))

    def fail(self, problem: ProblemError) -> None:
        super().fail(partly_done(problem))


def _positions_to_preview(estimates: Estimates, items: Sequence[Submit | ProblemError]) -> list[int]:
    """Returns the positions of the items that may need a warning: graphs, and tasks that no live agent can run."""
    kinds = {(item.tenant, id(item.task)): item.task for item in items if isinstance(item, Submit)}
    to_preview = {kind for kind, task in kinds.items() if task is None}
    by_tenant = defaultdict(list)
    for kind, task in kinds.items():
        if task is not None:
            by_tenant[kind[0]].append((kind, task))
    for tenant, own in paced(by_tenant.items()):
        to_preview |= {own[at][0] for at in estimates.without_agent(tenant, [task for _, task in own])}
    if not to_preview:
        return []
    return [at for at, item in enumerate(items) if isinstance(item, Submit) and (item.tenant, id(item.task)) in to_preview]
