"""Tests the operations without HTTP: they return values, raise typed errors, and check the caller's rights themselves."""

import asyncio
import json
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

import pytest

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import STATUSES
from taskquorum.errors import ProblemError, UnauthorizedError
from taskquorum_server._native import Notice
from taskquorum_server.app import bind
from taskquorum_server.auth.authenticator import FRESH_S, AccessControl
from taskquorum_server.auth.permissions import OPEN
from taskquorum_server.features.blobs.operations import BlobOperations
from taskquorum_server.features.human_input.operations import QuestionOperations
from taskquorum_server.features.tasks import operations
from taskquorum_server.features.tasks.operations import TaskOperations
from taskquorum_server.http.call import Call
from taskquorum_server.http.caller import Caller
from taskquorum_server.http.disk import Disk

from .fake import Api
from .fake_native import COMPLETED, READY
from .test_explain import ID, placement, put

TASK = b'{"task_type": "t"}'
RUNNING = STATUSES.index("running")
LONG_MS = 60_000
Operation = Callable[[Api, Caller], Coroutine[Any, Any, Any]]


class PlainCaller(Caller):
    """A caller without a request. `result` gets the value or the error of the operation that it runs."""

    headers: Mapping[str, str] = {}
    started = 0.0
    on_gone: Callable[[], None] | None = None
    is_answered = False

    def __init__(self, api: Api, token: str = "") -> None:
        super().__init__(api.assembly.app.host)
        self.result: asyncio.Future[Any] = self.loop.create_future()
        self._api = api
        if token:
            authenticator = api.component(AccessControl).authenticator
            assert authenticator is not None
            self.token_entry = authenticator.authenticate({"authorization": f"Bearer {token}"}, OPEN)
            assert self.token_entry is not None
            self.principal = self.token_entry.principal

    def send_problem(self, problem: ProblemError) -> None:
        self.result.set_exception(problem)

    def start(self, operation: Operation) -> Coroutine[Any, Any, Any]:
        async def handler() -> None:
            self.result.set_result(await operation(self._api, self))

        self.run(handler())
        return asyncio.wait_for(self.result, 30)


def tasks(api: Api) -> TaskOperations:
    return api.component(TaskOperations)


OPERATIONS: dict[str, Operation] = {
    "submit": lambda api, caller: tasks(api).submit(caller, b'{"task_type": "t", "tenant": "default"}'),
    "dry_run": lambda api, caller: tasks(api).dry_run(caller, b'{"task_type": "t", "tenant": "default"}'),
    "get": lambda api, caller: tasks(api).get(caller, ID),
    "wait": lambda api, caller: tasks(api).wait(caller, ID, LONG_MS),
    "list": lambda api, caller: tasks(api).list(caller, tenant="default"),
    "cancel": lambda api, caller: tasks(api).cancel(caller, ID),
    "explain": lambda api, caller: tasks(api).explain(caller, ID),
    "questions": lambda api, caller: api.component(QuestionOperations).open(caller, ID),
    "answer": lambda api, caller: api.component(QuestionOperations).answer(caller, ID, b"true"),
}
READS_BY_ID = ("get", "wait", "explain", "questions")
ALLOWED = {
    "submit": {"submit", "dry_run", "cancel", "answer", *READS_BY_ID},
    "read": {"list", *READS_BY_ID},
    "work": set(READS_BY_ID),
    "operate": {"cancel"},
}


@pytest.fixture
def stored(api: Api) -> Api:
    """Provides the API with access control, and with a completed task of the type `t` in the default tenant."""
    api.guard()
    api.native.put_task(ID, COMPLETED)
    put(api, placement("completed"))
    api.native.questions[uuid_bytes(ID)] = b'{"epoch": 1, "status": "completed"}'
    return api


async def code_of(api: Api, token: str, operation: Operation) -> str:
    try:
        await PlainCaller(api, token).start(operation)
    except ProblemError as problem:
        return problem.code
    return "ok"


async def codes(api: Api, token: str) -> dict[str, str]:
    return {name: await code_of(api, token, operation) for name, operation in OPERATIONS.items()}


@pytest.mark.parametrize("scope", ALLOWED)
async def test_each_operation_checks_the_scope(stored: Api, scope: str) -> None:
    found = await codes(stored, stored.make_token(scope, tenant="default"))
    assert found == {name: "ok" if name in ALLOWED[scope] else "missing_scope" for name in OPERATIONS}


async def test_no_operation_reaches_another_tenant(stored: Api) -> None:
    token = stored.make_token("admin", tenant="other")
    names_tenant = ("submit", "dry_run", "list")
    assert await codes(stored, token) == {name: "wrong_tenant" if name in names_tenant else "not_found" for name in OPERATIONS}
    blobs = stored.component(BlobOperations)
    assert await code_of(stored, token, lambda _, caller: blobs.read(caller, "0" * 64, 0, 1, tenant="default")) == "wrong_tenant"
    assert stored.native.proposed == []


async def test_a_work_token_reads_only_its_task_types(stored: Api) -> None:
    for task_type, expected in (("t", "ok"), ("other", "wrong_task_type")):
        found = await codes(stored, stored.make_token("work:limited", task_types=[task_type]))
        assert {found[name] for name in READS_BY_ID} == {expected}


async def test_a_list_defaults_to_the_callers_tenant(stored: Api) -> None:
    await PlainCaller(stored, stored.make_token("read", tenant="a")).start(lambda api, caller: tasks(api).list(caller))
    assert stored.native.queries[-1]["tenant"] == "a"


async def test_no_operation_succeeds_without_a_leader(stored: Api) -> None:
    stored.native.readable, stored.native.failure = False, 1
    assert set((await codes(stored, stored.token)).values()) <= {"no_leader", "outcome_unknown"}


async def test_a_submit_checks_the_key_and_the_disk(api: Api) -> None:
    assert await code_of(api, "", lambda _, caller: tasks(api).submit(caller, TASK, key="a\nb")) == "invalid"
    api.disk.free = 0.01
    assert await code_of(api, "", lambda _, caller: tasks(api).submit(caller, TASK)) == "disk_full"
    assert api.native.proposed == []
    api.disk.free = 0.5
    submitted = await PlainCaller(api).start(lambda _, caller: tasks(api).submit(caller, TASK, key="k"))
    [(_, command)] = api.native.proposed
    assert (submitted["id"], submitted["revision"], command["idempotency_key"]) == (command["tasks"][0]["id"], 7, "k")


async def test_a_handler_can_catch_an_error_and_continue(api: Api) -> None:
    async def retry(api: Api, caller: Caller) -> str:
        with pytest.raises(ProblemError, match="nothing was done"):
            await tasks(api).submit(caller, TASK)
        api.native.full = False
        return str((await tasks(api).submit(caller, TASK))["status"])

    api.native.full = True
    assert await PlainCaller(api).start(retry) == "ready"


async def test_a_bug_in_a_handler_becomes_an_internal_error(api: Api) -> None:
    async def broken(api: Api, caller: Caller) -> None:
        await caller.catch_up()
        raise KeyError

    assert await code_of(api, "", broken) == "internal"


async def test_a_wait_ends_its_watch_however_it_ends(stored: Api) -> None:
    """The wait ends because the token is revoked, because the client disconnects, and because the task completes."""
    raw, authenticator = uuid_bytes(ID), stored.component(AccessControl).authenticator
    assert authenticator is not None
    stored.native.put_task(ID, READY)

    async def waiting(token: str) -> PlainCaller:
        caller = PlainCaller(stored, token)
        caller.start(OPERATIONS["wait"]).close()
        await stored.native.until(lambda: stored.native.watched.get(raw))
        return caller

    caller = await waiting(token := stored.make_token("read"))
    stored.revoke(token)
    stored.clock.ahead_s += FRESH_S
    authenticator.sweep()
    assert isinstance(caller.result.exception(), UnauthorizedError) and not stored.native.watched.get(raw)

    caller = await waiting(stored.token)
    assert caller.on_gone is not None
    caller.on_gone()
    assert not caller.result.done() and not stored.native.watched.get(raw)

    caller = await waiting(stored.token)
    stored.native.tell((Notice.TASK, raw, COMPLETED))
    assert await caller.result is True and not stored.native.watched.get(raw)


async def test_a_wait_can_end_at_a_question_of_a_running_task(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """A wait for a signal is not a question for a person. No change of status announces either of them here."""
    monkeypatch.setattr(operations, "QUESTION_CHECK_MS", 5)
    raw = uuid_bytes(ID)
    api.native.put_task(ID, RUNNING)
    asked = {"name": "q", "schema": None, "asked_at": "2030-01-01T00:00:00Z", "deadline": None}
    signal, question = {**asked, "id": 1, "prompt": None, "signal": "go"}, {**asked, "id": 2, "prompt": "Ship?", "signal": None}

    def ask(*questions: Mapping[str, Any]) -> None:
        task = {"id": ID, "status": "running", "epoch": 1}
        api.native.shown[raw] = json.dumps({**task, "questions": questions}).encode()
        api.native.questions[raw] = json.dumps({**task, "waits_for": questions[0]}).encode()

    ask(signal)
    assert await PlainCaller(api).start(lambda _, caller: tasks(api).wait(caller, ID, 20, or_question=True)) is False
    waited = PlainCaller(api).start(lambda _, caller: tasks(api).wait(caller, ID, LONG_MS, or_question=True, local=True))
    ask(signal, question)
    assert await waited is True
    found = await PlainCaller(api).start(OPERATIONS["questions"])
    assert [(one.id, one.prompt) for one in found.questions] == [(2, "Ship?")]


def test_a_handler_whose_component_is_missing_fails_at_startup() -> None:
    def handler(call: Call, disk: Disk) -> None:
        raise AssertionError

    with pytest.raises(LookupError, match=r"the parameter 'disk'.*assembly\.py"):
        bind(handler, {})
