"""A minimal in-memory replacement for the Rust node (`Native`).

It stores rows in dicts, decides outcomes immediately and delivers notifications on the next event loop iteration. It implements
only the rules that tests need, and records every command in `proposed`.
"""

from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from taskquorum.common.ids import uuid_bytes, uuid_text
from taskquorum.common.protocol import MACHINE_VERSION_FLOOR, SETTLED_STATUSES, STATUSES
from taskquorum_server._native import Busy
from taskquorum_server.features.schedules.runner import SCHEDULES_FIRED_MAX
from tests.support.waiting import TIMEOUT_S

from . import contract

READY, ASSIGNED, COMPLETED = STATUSES.index("ready"), STATUSES.index("assigned"), STATUSES.index("completed")

SETTLED = [STATUSES.index(name) for name in SETTLED_STATUSES]


def outcome(**given: Any) -> SimpleNamespace:
    """Builds an object with the attributes of `_native.Outcome`."""
    fields = {
        "refusal": 0, "revision": 7, "status": READY, "epoch": 0, "agent_id": "", "agent_epoch": 0, "ids": [], "names": [],
        "replayed": False, "field": "", "detail": "", "key_revision": 0, "create_revision": 0, "key_version": 0,
        "lock": None, "conflict": "", "reason": None,
        "of_transaction": None, "succeeded": True,
        "step": None,
    }  # fmt: skip
    assert set(given) <= set(fields)
    return SimpleNamespace(**(fields | given))


class FakeNative:
    """A fake Rust node that accepts every command by default.

    Set `decide` to return other outcomes, `failure` to make proposals fail, or `hold` to delay completions until `release` is
    called.
    """

    node_id = "node-1"
    is_fenced = False

    def __init__(self) -> None:
        self.wake: Callable[[], None] = lambda: None
        self.proposed: list[tuple[str, dict[str, Any]]] = []
        self.groups: list[int] = []
        self.decide: Callable[[str, dict[str, Any]], dict[str, Any]] = lambda name, fields: {}
        self.failure = 0
        self.full = False
        self.hold = False
        self.readable = True
        self.reads = 0
        self.beats: list[Any] = []
        self.beat_answer = (4000, 500, False, False)
        self.connected: list[Any] = []
        self.notices: list[tuple[Any, ...]] = []
        self.statuses: dict[bytes, tuple[int, int]] = {}
        self.shown: dict[bytes, bytes] = {}
        self.placements: dict[bytes, bytes] = {}
        self.stored: dict[tuple[str, str], tuple[bytes, int]] = {}
        self.agent_epochs: dict[str, int] = {}
        self.kinds: dict[str, dict[str, Any]] = {}
        self.agent_types: list[list[str]] = []
        self.budgets: dict[bytes, str] = {}
        self.owners: dict[bytes, str] = {}
        self.agent_labels: dict[str, dict[str, str]] = {}
        self.work: tuple[bytes, bytes] = (b"[]", b"[]")
        self.called = b"[]"
        self.streams: list[FakeAgentStream] = []
        self.questions: dict[bytes, bytes] = {}
        self.held_seen: list[Any] = []
        self.watched: dict[Any, int] = {}
        self.rows: list[tuple[int, bytes]] = []
        self.oldest = 1
        self.queries: list[Any] = []
        self.log = [b'{"log_index":%d,"command_data":{"a":\n1}}' % index for index in range(3, 6)]
        self.view: dict[str, Any] = {"leader": "node-1", "commit_index": 5, "applied_index": 5, "nodes": [{"node_id": "node-1"}]}
        self.view["machine_version"] = MACHINE_VERSION_FLOOR
        self.transfers: list[str | None] = []
        self.awaited: list[tuple[str, int]] = []
        self.member_end = (True, "voter")
        self.backups: list[FakeBackup] = []
        self.schedules: list[dict[str, Any]] = []
        self.turn = 0
        self.looked_us: list[int] = []
        self._token = 0
        self._called = asyncio.Event()

    async def until(self, wanted: Callable[[], object]) -> None:
        """Waits until `wanted` returns true, checking it again after each call to this fake node."""
        async with asyncio.timeout(TIMEOUT_S):
            while not wanted():
                self._called.clear()
                await self._called.wait()

    async def heard(self) -> None:
        """Waits until the server has handled all pending notifications."""
        await self.until(lambda: not self.notices)

    # ---- completions
    def tell(self, *notices: tuple[Any, ...]) -> None:
        self.notices.extend(notices)
        if not self.hold:
            self.wake()

    def release(self) -> None:
        self.hold = False
        self.wake()

    def drain(self, limit: int) -> list[tuple[Any, ...]]:
        taken, self.notices = self.notices[:limit], self.notices[limit:]
        self._called.set()
        return taken

    def _next(self) -> int:
        if self.full:
            raise Busy("full")
        self._called.set()
        self._token += 1
        return self._token

    def propose(self, commands: bytes, timeout_ms: int) -> int:
        token = self._next()
        items = [next(iter(item.items())) for item in json.loads(commands)]
        self.proposed += items
        self.groups.append(len(items))
        outcomes = [] if self.failure else [outcome(**self.decide(name, fields)) for name, fields in items]
        self.tell((0, token, self.failure, 7, outcomes))
        return token

    def read_index(self, timeout_ms: int) -> int:
        token = self._next()
        self.reads += 1
        self.tell((1, token, self.readable))
        return token

    def report_connected(self, agents: list[Any]) -> None:
        self.connected = agents

    def beat(self, beats: list[Any], timeout_ms: int) -> int:
        token = self._next()
        self._token += len(beats)
        self.beats += beats
        self.tell(*((2, token + at, *self.beat_answer) for at in range(len(beats))))
        return token

    def transfer_leader(self, to: str | None, timeout_ms: int) -> int:
        self.transfers.append(to)
        return self.snapshot()

    def await_member(self, node_id: str, timeout_ms: int) -> int:
        token = self._next()
        self.awaited.append((node_id, timeout_ms))
        self.tell((6, token, *self.member_end))
        return token

    def snapshot(self) -> int:
        token = self._next()
        self.tell((6, token, True, ""))
        return token

    def backup(self) -> FakeBackup:
        if self.full:
            raise Busy("2 backups are under way")
        self.backups.append(FakeBackup())
        return self.backups[-1]

    # ---- watches
    def _watch(self, name: Any, watch: bool) -> None:
        self.watched[name] = self.watched.get(name, 0) + (1 if watch else -1)
        self._called.set()

    def watch_task(self, task_id: bytes, watch: bool) -> None:
        self._watch(task_id, watch)

    def watch_agent(self, agent_id: str, watch: bool) -> None:
        self._watch(agent_id, watch)

    def watch_events(self, watch: bool) -> None:
        self._watch("events", watch)

    def watch_session(self, name: tuple[str, str], watch: bool) -> None:
        self._watch(name, watch)

    def watch_lock(self, asked: int, watch: bool) -> None:
        self._watch(asked, watch)

    # ---- reads
    def put_task(self, task_id: str, status: int, epoch: int = 0) -> None:
        self.statuses[uuid_bytes(task_id)] = (status, epoch)
        self.shown[uuid_bytes(task_id)] = json.dumps({"id": task_id, "status": STATUSES[status]}).encode()

    def task(self, task_id: bytes, children: bool, events: bool, cursor: str | None = None) -> tuple[int, bytes | None]:
        self.queries.append((children, events))
        return 9, contract.completed("Task", self.shown[task_id]) if task_id in self.shown else None

    def _page(self, query: bytes, shape: str) -> tuple[int, bytes, str | None, int | None]:
        """Returns a page with one item and a cursor to a further page."""
        self.queries.append(json.loads(query))
        if b"broken" in query:
            raise ValueError("a cursor of another list")
        return 9, json.dumps([contract.filled(shape)]).encode(), "next", 1

    def tasks(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        return self._page(query, "Task")

    def task_tally(self, query: bytes, by_error: bool) -> tuple[int, bytes]:
        self.queries.append(json.loads(query))
        return 9, b'{"items":[],"count":0,"last_created_at":null,"next_cursor":null}'

    def agents(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Returns one agent for each entry in `agent_types`, or by default a single agent that accepts every task type."""
        self.queries.append(json.loads(query))
        return (
            9,
            json.dumps([contract.filled("Agent", {"task_types": types}) for types in self.agent_types or [[]]]).encode(),
            "next",
            1,
        )

    def outlook(self, tenant: str, kinds: bytes) -> tuple[int, bytes]:
        """Returns the entry in `kinds` for each task type. The default is one capable agent with four slots."""
        known = [self.kinds.get(task_type, {"agents": 1, "at_once": 4, "runs": []}) for task_type, _ in json.loads(kinds)]
        return 9, json.dumps(known).encode()

    def task_result(self, task_id: bytes) -> tuple[int, int, bytes | None]:
        status, _ = self.statuses.get(task_id, (-1, 0))
        return 9, status, b'{"r": 1}' if status == COMPLETED else None

    def unsettled(self, task_ids: bytes, bytes_max: int) -> tuple[int, tuple[int, bytes, int]]:
        statuses = [self.task_status(task_ids[at : at + 16])[1] for at in range(0, len(task_ids), 16)]
        left = max((at + 1 for at, status in enumerate(statuses) if status not in (-1, *SETTLED)), default=0)
        return left, self.completed(task_ids, 0 if left else bytes_max)

    def completed(self, task_ids: bytes, bytes_max: int) -> tuple[int, bytes, int]:
        items: list[bytes] = []
        for at in range(0, len(task_ids), 16):
            _, status, result = self.task_result(task_ids[at : at + 16])
            if status != COMPLETED or len(b",".join(items)) >= bytes_max:
                break
            shown = b'{"id":"%b","status":"completed","result":%b}'
            items.append(shown % (uuid_text(task_ids[at : at + 16]).encode(), result or b"null"))
        return 9, b",".join(items), len(items)

    def task_events(self, task_id: bytes) -> tuple[int, bytes | None]:
        return 9, b"[]" if task_id in self.statuses else None

    def task_logs(self, task_id: bytes, attempt: int) -> tuple[int, bytes | None]:
        return 9, b'{"text":"a"}\n' if task_id in self.statuses and attempt < 2 else None

    def stranded_task_types(self, node_id: str) -> list[str]:
        return []

    def troubles(self) -> bytes:
        return b"{}"

    def report_disk_space(self, is_low: bool) -> bool:
        return True

    waiting: tuple[int, int, int | None] = (0, 0, None)
    capacity_bytes = 0

    def report_capacity(self, backlog_bytes: int) -> None:
        self.capacity_bytes = backlog_bytes

    def backlog(self) -> tuple[int, int, int | None]:
        return self.waiting

    def cluster_us(self) -> int:
        return 1_000_000

    def release_free_memory(self) -> None:
        pass

    def asking_budgets(self, tenant: str, start: str, limit: int) -> list[str]:
        return []

    def budget_questions(self) -> tuple[int, list[tuple[str, str, str, int]]]:
        return 0, []

    def task_graph(self, task_id: bytes, cursor: str | None = None) -> tuple[int, bytes | None]:
        return 9, json.dumps(contract.filled("Graph")).encode() if task_id in self.statuses else None

    def task_placement(self, task_id: bytes) -> tuple[int, bytes | None]:
        return 9, self.placements.get(task_id)

    def includes_revision(self, revision: int) -> bool:
        return revision <= 9

    def result_part(self, root_id: bytes, task_id: bytes, first: int) -> tuple[int, bytes | None]:
        _, _, result = self.task_result(task_id)
        return 9, None if result is None else b'{"result":%b}' % result

    def map_results(self, task_id: bytes, step: tuple[str, str, int], marks: bytes) -> tuple[int, bytes | None]:
        return 9, None

    def unstarted_maps(self) -> list[tuple[str, int, int, int]]:
        return []

    def memory_admissions(self) -> bytes:
        return b"[]"

    def memory_waits(self, from_revision: int) -> bytes:
        return b"[]"

    def memory_standing(self, task_id: bytes) -> tuple[int | None, bool]:
        return None, False

    def task_tenants(self, after: str, limit: int) -> list[str]:
        return ["default"]

    def task_status(self, task_id: bytes) -> tuple[int, int, int]:
        return (9, *self.statuses.get(task_id, (-1, 0)))

    def agent(self, agent_id: str) -> tuple[int, bytes | None]:
        more = {"labels": self.agent_labels[agent_id]} if agent_id in self.agent_labels else {}
        shown = contract.filled("Agent", {"agent_id": "a", **more})
        return 9, json.dumps(shown).encode() if agent_id in self.agent_epochs else None

    def agent_epoch(self, agent_id: str) -> tuple[int, int, int]:
        return 9, self.agent_epochs.get(agent_id, 0), 0

    def stopping_attempts(self, agent_id: str) -> bytes:
        return b"[]"

    def agent_stream(self, agent_id: str, agent_epoch: int, held: bytes, tenant: str) -> FakeAgentStream:
        self.streams.append(FakeAgentStream(self, self._called, json.loads(held), tenant))
        return self.streams[-1]

    def task_question(self, task_id: bytes, named: int | None) -> tuple[int, bytes | None]:
        return 9, self.questions.get(task_id)

    def task_questions(self, task_id: bytes) -> tuple[int, bytes | None]:
        return 9, None

    def askers(self, tenant: str, created_us: int, task_id: bytes, limit: int) -> list[tuple[int, bytes]]:
        return []

    def usage(self, tenant: str | None) -> bytes:
        return b'{"bounds_ms":[],"tenants":{}}' if tenant is None else b'{"day":0,"is_partial":false,"types":{}}'

    def negotiation(self, task_id: bytes) -> tuple[int, bytes | None]:
        shown = contract.filled("Negotiation", {"state": "bidding"})
        return 9, json.dumps(shown).encode() if task_id in self.statuses else None

    def key(self, tenant: str, key: str) -> tuple[int, bytes | None, int]:
        value = self.stored.get((tenant, key))
        return (9, None, 0) if value is None else (9, contract.completed("Key", value[0]), value[1])

    def key_at(self, tenant: str, key: str, at: int) -> tuple[int, int, bytes | None, int]:
        _, text, revision = self.key(tenant, key)
        return (9, 3, text, revision) if at >= 3 else (9, 3, None, 0)

    def keys(self, query: bytes) -> tuple[int, int, bytes, str | None, int | None]:
        self.queries.append(json.loads(query))
        return 9, 3, json.dumps([contract.filled("Key")]).encode(), "a/2", 7

    def lease(self, tenant: str, id: str) -> tuple[int, bytes | None]:
        return 9, json.dumps(contract.filled("LeaseShown", {"id": "l"})).encode() if id == "l" else None

    def document(self, kind: str, tenant: str, name: str) -> tuple[int, bytes | None, int]:
        """Returns the most recently proposed version of the document, if there is one."""
        for command, fields in reversed(self.proposed):
            place = [fields.get(name, "") for name in ("kind", "tenant", "name")]
            if not command.endswith("_document") or place != [kind, tenant, name]:
                continue
            if command == "delete_document":
                break
            if command == "put_document":
                named = {} if kind == "settings" else {"name" if kind == "template" else "id": name}
                shown = {**named, **fields["value"]}
                if kind in ("template", "token"):
                    shown = {"tenant": tenant, "version": 1, "revision": 7, **shown}
                return 9, contract.completed(kind.capitalize() + "Shown", json.dumps(shown).encode()), 7
        return 9, None, 0

    def documents(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        """Returns a page with one item, followed by an empty last page."""
        fields = json.loads(query)
        page = self._page(query, fields["kind"].capitalize() + "Shown")
        if fields["kind"] == "token":
            page = (9, json.dumps([{**contract.filled("TokenShown"), "hash": "0" * 64}]).encode(), "next", 1)
        return (9, b"[]", None, 1) if fields.get("cursor") == "next" else page

    budgets_or_quotas = documents

    def locks(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        return self._page(query, "Lock")

    def lock(self, tenant: str, name: str) -> tuple[int, bytes]:
        shown = {"name": name, "tenant": tenant, "holders": [{"owner": "b", "token": 3}]}
        return 9, json.dumps(contract.filled("Lock", shown)).encode()

    def lock_turn(self, tenant: str, name: str, asked: int) -> int:
        return self.turn

    def session(self, tenant: str, id: str, with_state: bool) -> tuple[int, bytes | None]:
        return 1, None

    def session_items(
        self, tenant: str, id: str, between: tuple[int, int | None], last: int | None, limit: int
    ) -> tuple[int, bytes | None]:
        return 1, None

    def sessions(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        return 1, b"[]", None, 0

    def budget_or_quota(self, kind: str, tenant: str, id: str, with_split: bool = False) -> tuple[int, bytes | None, int]:
        """Returns the most recently proposed version of the budget or quota, if there is one."""
        for command, fields in reversed(self.proposed):
            if command == f"put_{kind}" and (fields["tenant"], fields["id"]) == (tenant, id):
                shown = {name: value for name, value in fields.items() if name not in ("limits", "condition")}
                return 9, json.dumps(contract.filled(kind.capitalize() + "Shown", shown)).encode(), 7
        return 9, None, 0

    def task_cost(self, task_id: bytes) -> tuple[int, bytes | None]:
        return 9, None

    def task_budget(self, task_id: bytes) -> tuple[str, str]:
        return self.owners.get(task_id, "default"), self.budgets.get(task_id, "")

    def conflicts(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        return self._page(query, "Conflict")

    def claims(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        return self._page(query, "Claim")

    def recent_runs(self, tenant: str, name: str) -> tuple[int, bytes | None]:
        return 1, None

    def audits(self, query: bytes) -> tuple[int, bytes, str | None, int | None]:
        return self._page(query, "Audit")

    def conflict(self, tenant: str, conflict_id: str) -> tuple[int, bytes | None]:
        """Returns the conflict with id 17-0 for any tenant. No other conflict exists."""
        shown = contract.filled("Conflict", {"id": "17-0"})
        return 9, json.dumps(shown).encode() if conflict_id == "17-0" else None

    def due_schedules(self, wall_us: int, limit: int) -> tuple[bytes, int]:
        if limit <= SCHEDULES_FIRED_MAX:  # A larger limit means a scan of all schedules, which runs on another thread.
            self.looked_us.append(wall_us)
            self._called.set()
        due = [item for item in self.schedules if item["due_us"] <= wall_us][:limit]
        later = [item["due_us"] for item in self.schedules if item["due_us"] > wall_us]
        return json.dumps(due).encode(), min(later, default=0)

    def events(self, from_revision: int, limit: int) -> tuple[int, int, list[tuple[int, bytes]]]:
        newest = self.rows[-1][0] if self.rows else 9
        return newest, self.oldest, [row for row in self.rows if row[0] >= from_revision][:limit]

    def raft_log(self, from_index: int, limit: int) -> tuple[int, int, list[bytes]]:
        rows = self.log[max(0, from_index - 3) :][:limit] if from_index >= 3 else []
        return 3, 5, [contract.completed("LogRow", row) for row in rows]

    def status(self) -> bytes:
        seen = {name: value for name, value in self.view.items() if name != "alerts"}
        # The alerts stay plain strings here, because the API converts them into alert objects.
        return json.dumps(contract.filled("ClusterStatus", seen) | {"alerts": self.view.get("alerts", [])}).encode()

    def counters(self) -> bytes:
        histogram = {"count": 2, "sum": 30, "max": 20, "buckets": [[10, 1], [20, 2], [None, 2]]}
        entries = {"entry_cache_hits": 3, "entry_cache_misses": 1}
        counted = {"tasks_ended": {"completed": 7, "failed": 2}, **entries}
        return json.dumps({"commit_us": histogram, "entries_applied": 4, "inbox_depth": 1, **counted}).encode()


class FakeAgentStream:
    """A fake agent stream that returns each entry of `lines` once and then ends with the reason in `over`."""

    def __init__(self, native: FakeNative, called: asyncio.Event, held: list[Any], tenant: str) -> None:
        self._native = native
        self.held = held
        self.tenant = tenant
        self.noted: list[tuple[bool, bytes | None]] = []
        self.lines: list[bytes] = []
        self.foreign: list[bytes] = []
        self.over = ""
        self.reads = 0
        self._called = called

    def note(self, agent: bool, tasks: bytes | None) -> None:
        self.noted.append((agent, tasks))

    def poll(self, assignments_max: int, calls: bool) -> tuple[int, bytes, bytes, bytes, Any]:
        """Returns the node's `work` and `called`, without the tasks of other tenants."""
        native = self._native
        native.held_seen.append(self.held)

        def is_foreign(item: dict[str, Any]) -> bool:
            return self.tenant not in ("", native.task_budget(uuid_bytes(item["task_id"]))[0])

        def shown(shape: str, items: list[dict[str, Any]]) -> bytes:
            own = [item for item in items if not is_foreign(item)]
            return json.dumps(contract.filled({"type": "array", "items": contract.ref(shape)}, own)).encode()

        assigned, called = json.loads(native.work[0]), json.loads(native.called) if calls else []
        foreign = [uuid_bytes(item["task_id"]) for item in assigned if is_foreign(item)]
        return 9, shown("Assignment", assigned[:assignments_max]), native.work[1], shown("Call", called), (foreign, [])

    def read(self, bytes_max: int) -> tuple[bytes, bool, Any, str]:
        self.reads += 1
        self._called.set()
        line = self.lines.pop(0) if self.lines else b""
        foreign, self.foreign = self.foreign, []
        return line, bool(self.lines), (foreign, []), "" if self.lines else self.over


class FakeBackup:
    """A fake backup that consists of three chunks."""

    def __init__(self) -> None:
        self.pieces = [b"head", b"x" * 300_000, b"tail"]
        self.closed = threading.Event()
        """Set when a worker thread closes the backup."""

    def manifest(self) -> bytes:
        return b'{"revision": 12, "bytes": 300000}'

    def read(self) -> bytes:
        return self.pieces.pop(0) if self.pieces else b""

    def close(self) -> None:
        self.closed.set()
