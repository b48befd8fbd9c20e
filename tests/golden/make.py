"""Creates golden data directories with the installed release: `python tests/golden/make.py RELEASE`.

The script writes `{clean,killed}.tar.gz`, `backup.tqb` and `expected.json` into `tests/golden/RELEASE` (see README.md). A
release's files are created once, when it is released, and are never overwritten.
"""

import hashlib
import json
import signal
import subprocess
import sys
import time
import uuid
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))

from taskquorum_server import _native  # noqa: E402
from tests.support.archives import pack  # noqa: E402
from tests.support.cluster import PRODUCT_TIMERS, Cluster, Node, until  # noqa: E402
from tests.support.compact_json import compact_json  # noqa: E402

KINDS = ("clean", "killed")
SETTLE_S = 0.3
"""Time for the leader to run the timers that are due. It must be well below the 2 s after which an assignment is revoked."""
PADDING = {"text": "golden " * 16}
LABELS = {"a": "b", "taskquorum.steps": "true", "taskquorum.journal": "true"}
BLOB = b"the bytes of a blob"
BLOB_SHA256 = hashlib.sha256(BLOB).hexdigest()
SHARED = (
    "/state/config/versions", "/state/leased", "/locks/door", "/budgets/spring", "/quotas/provider", "/tenants/research",
    "/templates/pair", "/schedules/yearly", "/pauses/upgrade", "/budgets/asks", "/state/file", "/budgets/reset",
    "/sessions/chat/items", "/budgets/support", "/schedules/resting", "/sessions/desk", "/sessions/desk/items",
    "/sessions/notes", "/sessions/notes/items", "/budgets/plan?include=split", "/budgets/plan%2Fann?include=split",
)  # fmt: skip
"""API paths whose responses later releases must reproduce."""


class Maker:
    """Fills one node with a task in every status that this release supports, and with rows of every kind."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.polls = 0
        self.with_steps: list[str] = []

    def call(self, method: str, path: str, body: object = None) -> Any:
        answer = self.node.call(method, path, body, timeout_s=30)
        assert answer.status in (200, 201, 202), (path, answer.status, answer.raw)
        return answer.body

    def submit(self, task_type: str, **more: object) -> str:
        body = {"task_type": task_type, "task_data": PADDING, "id": str(uuid.uuid4()), **more}
        return str(self.call("POST", "/tasks/distributed", body)["id"])

    def agent(self, name: str, labels: dict[str, str] = LABELS) -> int:
        body = {"id": name, "task_types": [name], "resources": {"slots": 4}, "capabilities": {"nlp": 0.5}, "labels": labels}
        return int(self.call("POST", "/agents", body)["agent_epoch"])

    def poll(self, name: str, epoch: int, **more: object) -> list[Any]:
        self.polls += 1
        fields = {"agent_epoch": epoch, "poll_seq": self.polls, "held": [], "results": [], "progress": [], "max": 9, "wait_ms": 0}
        return list(self.call("POST", f"/agents/{name}/poll", {**fields, **more})["assignments"])

    def run(self, name: str, agent_labels: dict[str, str] = LABELS, **more: object) -> dict[str, Any]:
        """Registers an agent called `name`, and starts a task of type `name` on it."""
        epoch = self.agent(name, agent_labels)
        task = self.submit(name, **more)
        held = until(lambda: self.poll(name, epoch, wait_ms=1000), f"{name} is assigned")
        assert held[0]["task_id"] == task, held
        self.call("POST", f"/tasks/{task}/start", {"agent_id": name, "epoch": held[0]["epoch"]})
        return {"agent_id": name, "epoch": held[0]["epoch"], "task": task}

    def end(self, held: dict[str, Any], how: str, **body: object) -> None:
        self.call("POST", f"/tasks/{held['task']}/{how}", {"agent_id": held["agent_id"], "epoch": held["epoch"], **body})

    def fill(self) -> None:
        done = self.run("done")
        log = [{"text": "half", "level": "info"}]
        self.end(done, "progress", progress=0.5, message="half", checkpoint={"at": 1}, log=log)
        self.end(done, "complete", result={"n": 1})
        self.submit("later", dependencies=[done["task"]])
        failed = self.run("failing")
        skipped = self.submit("never", dependencies=[failed["task"]], on_dependency_failure="skip")
        self.end(failed, "fail", error={"code": "broken", "message": "on purpose", "retryable": False})
        again = self.run("again")
        self.end(again, "fail", error={"code": "try_later", "retryable": True, "retry_after_ms": 86_400_000})
        cancelled = self.submit("unwanted")
        self.call("POST", f"/tasks/{cancelled}/cancel", {})
        self.submit("tomorrow", not_before="2099-01-01T00:00:00Z")
        ready = self.submit("ready", requirements={"capabilities": {"vision": 0.9}}, labels={"region": "eu"}, priority=3)
        self.submit("blocked", dependencies=[ready])
        dag = {"tasks": [{"name": "a", "task_type": "x"}, {"name": "b", "task_type": "x", "dependencies": ["a"]}]}
        self.call("POST", "/tasks/distributed", dag)
        self.groups()
        self.park()
        self.call("PUT", "/state/config/a", {"value": {"rate": 1.5}})
        self.call("PUT", "/state/config/b", {"value": [1, 2]})
        self.call("DELETE", "/state/config/b")
        self.node.call("POST", "/tasks/distributed", {"task_type": "once"}, Idempotency_Key="golden")
        cancelling = self.run("stopping")
        self.call("POST", f"/tasks/{cancelling['task']}/cancel", {"grace_ms": 86_400_000})
        self.run("running")
        self.share()
        epoch = self.agent("assigned")
        assigned = self.submit("assigned")
        until(lambda: self.call("GET", f"/tasks/distributed/{assigned}")["status"] == "assigned", "the task is assigned")
        assert self.node.call("GET", f"/tasks/distributed/{skipped}").body["status"] == "skipped"
        assert epoch

    def groups(self) -> None:
        """Creates tasks that share their index rows and their row of events, and values that are too large for a task's row."""
        self.call("POST", "/tasks/distributed", [{"task_type": "together", "task_data": number} for number in range(3)])
        self.end(self.run("large", task_data=[PADDING] * 2), "complete", result=[PADDING] * 2)

    def park(self) -> None:
        """Parks a task by losing it on three agents. An agent loses its running tasks when it registers again."""
        for number in range(3):
            name = f"poison-{number}"
            body = {"id": name, "task_types": ["poison"]}
            epoch = int(self.call("POST", "/agents", body)["agent_epoch"])
            if number == 0:
                task = self.submit("poison")
            held = until(
                lambda name=name, epoch=epoch: self.poll(name, epoch, wait_ms=1000), "the task that will be parked is assigned"
            )
            self.call("POST", f"/tasks/{task}/start", {"agent_id": name, "epoch": held[0]["epoch"]})
            self.call("POST", "/agents", body)
            self.call("DELETE", f"/agents/{name}")
        until(lambda: self.statuses().get("parked"), "the task is parked")

    def share(self) -> None:
        """Creates a row of every other kind, such as keys, leases, locks, budgets, quotas, templates and schedules."""
        for value in range(3):
            self.call("PUT", "/state/config/versions", {"value": value})
        self.call("POST", "/leases", {"id": "held", "ttl_ms": 86_400_000})
        self.call("PUT", "/state/leased", {"value": "goes with its lease", "lease": "held"})
        self.call("POST", "/locks/door/acquire", {"owner": "golden", "ttl_ms": 86_400_000})
        self.call("PUT", "/budgets/spring", {"limits": {"tokens": 1000}})
        self.call("PUT", "/quotas/provider", {"requests_per_minute": 60, "concurrency": 2})
        self.call("PUT", "/tenants/research", {"weight": 3})
        self.call("PUT", "/templates/pair", {"graph": {"tasks": [{"name": "a", "task_type": "x"}]}})
        self.call("PUT", "/schedules/yearly", {"cron": "0 0 29 2 *", "task": {"task_type": "yearly"}})
        self.call("PUT", "/pauses/upgrade", {"task_type": "paused"})
        self.submit("paused")
        estimate = {"cost_estimate": {"tokens": 400}}
        self.submit("reserved", budget="spring", **estimate)
        self.submit("too-dear", budget="spring", cost_estimate={"tokens": 900})
        writer = self.run("writing", writes=["report/1"])
        self.submit("writes-too", writes=["report/1"])
        self.end(writer, "progress", progress=0.25, checkpoint={"page": 3})
        asking = self.run("asking")
        schema = {"type": "boolean"}
        self.end(asking, "suspend", prompt="Go on?", schema=schema, deadline="2099-01-01T00:00:00Z", checkpoint={"asked": True})
        parent = self.run("parent")
        self.end(parent, "expand", tasks=[{"name": "child", "task_type": "child"}])
        self.end(parent, "complete", result=None)
        self.steps()
        self.cost_limits()
        self.journal()
        self.blobs()
        self.constraints()
        self.conversations()
        self.doubts()
        self.conversation_updates()
        self.customers()
        self.kept_effects()
        self.lost_claims()
        self.fleet()

    def lost_claims(self) -> None:
        """Creates a task that has lost its claim while it waits for a retry, and one that has read a key and begun an effect."""
        retry = {"max_attempts": 2, "backoff_ms": 86_400_000}
        held = self.run("losing", writes=["draft/1"], retry=retry)
        self.end(held, "steps", steps=[{"name": "read", "kind": "step", "result": "text"}])
        self.end(held, "fail", error={"code": "broken", "retryable": True})
        self.run("overwriting", writes=["draft/1"], protect_claims=True)
        revision = self.call("PUT", "/state/price", {"value": 3})["revision"]
        reading = self.run("reading")
        entries = [{"name": "quote", "kind": "step", "result": 3}, {"name": "pay", "kind": "effect", "status": "begun"}]
        self.end(reading, "steps", steps=entries, read_revisions={"price": revision})
        self.with_steps += [held["task"], reading["task"]]

    def fleet(self) -> None:
        """Creates a task that awaits a graph, and an attempt that uses one of its agent's devices."""
        held = self.run("awaiting-graph")
        graph = {"tasks": [{"name": "first", "task_type": "x"}, {"name": "second", "task_type": "x", "dependencies": ["first"]}]}
        self.end(held, "steps/graph", call={"name": "plan", "kind": "child", "graph": graph})
        self.end(held, "steps/await", calls_ended=1)
        self.with_steps.append(held["task"])
        resources = {"slots": 2, "gpu_milli": 2000, "gpu_milli/device": 1000}
        epoch = self.call("POST", "/agents", {"id": "gpus", "task_types": ["render"], "resources": resources})["agent_epoch"]
        task = self.submit("render", requirements={"resources": {"gpu_milli": 500}})
        (assigned,) = until(lambda: self.poll("gpus", epoch, wait_ms=1000), "the task with a device is assigned")
        self.end({"agent_id": "gpus", "epoch": assigned["epoch"], "task": task}, "start")

    def conversation_updates(self) -> None:
        """Creates a session without turns. A second session gets a forked turn, and an item that arrives during a turn."""
        self.call("POST", "/sessions/notes/updates", {"title": "Notes", "state": {"pinned": True}, "append": ["first"]})
        forked = self.run("forked-turn", session="desk", session_title="Refund")
        self.end(forked, "steps", steps=[{"name": "draft", "kind": "step", "result": 1}])
        self.end(forked, "complete", result=1, session={"append": ["answer"]})
        self.call("DELETE", "/agents/forked-turn")
        self.call("POST", f"/tasks/{forked['task']}/fork", {"from_step": 1})
        self.run("busy-turn", session="desk")
        self.call("POST", "/sessions/desk/updates", {"append": ["held"]})

    def customers(self) -> None:
        """Creates a customer whose spending is split by model, and then raises the limit that every customer gets."""
        self.call("PUT", "/budgets/plan", {"each": {"tokens": 90}, "split": True})
        held = self.run("splitting", budget="plan/ann", resume_over_budget=True)
        model_call = {"name": "ask", "kind": "step", "result": 1, "cost": {"tokens": 7}, "notes": {"model": "small"}}
        self.end(held, "steps", steps=[model_call])
        self.end(held, "complete", result=1, cost={"tokens": 2})
        self.call("PUT", "/budgets/plan", {"each": {"tokens": 120}, "split": True})

    def kept_effects(self) -> None:
        """Creates a task whose retry has kept an effect and dropped a later step."""
        held = self.run("keeping")
        self.end(held, "steps", steps=[{"name": "charge", "kind": "effect", "result": "paid"}])
        self.end(held, "steps", steps=[{"name": "receipt", "kind": "step", "result": 1}])
        self.end(held, "fail", error={"code": "broken", "retryable": False})
        self.call("DELETE", "/agents/keeping")
        self.call("POST", f"/tasks/{held['task']}/retry", {"from_step": 2})
        self.with_steps.append(held["task"])

    def conversations(self) -> None:
        """Creates a session with a finished, a running and a queued turn, which spend from a customer's automatic budget."""
        self.call("PUT", "/budgets/support", {"limits": {"tokens": 900}, "each": {"tokens": 90}})
        turn = {"session": "chat", "budget": "support/acme"}
        update = {"state": {"topic": "refund"}, "append": ["question", "answer"]}
        self.end(self.run("first-turn", **turn), "complete", result=1, cost={"tokens": 4}, session=update)
        self.run("second-turn", **turn)
        self.submit("third-turn", **turn)

    def doubts(self) -> None:
        """Creates a retried task that has an effect, a paused schedule with a run, and a task with its agent's defaults."""
        held = self.run("doubting")
        self.end(held, "steps", steps=[{"name": "charge", "kind": "effect", "result": "paid"}])
        self.end(held, "fail", error={"code": "broken", "retryable": False})
        self.call("POST", f"/tasks/{held['task']}/retry", {"from_step": 1})
        self.call("PUT", "/schedules/resting", {"cron": "0 0 29 2 *", "task": {"task_type": "resting"}, "paused": True})
        self.call("POST", "/schedules/resting/run")
        defaults = {"defaulted": {"retry": {"max_attempts": 7}, "run_ms": 86_400_000}}
        body = {"id": "defaulted", "task_types": ["defaulted"], "defaults": defaults}
        epoch = self.call("POST", "/agents", body)["agent_epoch"]
        self.submit("defaulted")
        until(lambda: self.poll("defaulted", epoch, wait_ms=1000), "the task with defaults is assigned")

    def constraints(self) -> None:
        """Creates budgets that renew or were reset, a deleted task, a stopping attempt and a task that was handed back."""
        self.call("PUT", "/budgets/monthly", {"limits": {"tokens": 50}, "period": "month", "timezone": "Europe/Rome"})
        self.call("PUT", "/budgets/reset", {"limits": {"tokens": 50}})
        spender = self.run("deleted", budget="reset")
        self.end(spender, "complete", result=1, cost={"tokens": 9})
        self.call("POST", "/budgets/reset/reset")
        self.call("DELETE", f"/tasks/distributed/{spender['task']}")
        slow = self.run("slow-to-stop", LABELS | {"taskquorum.stop_ms": "60000"}, writes=["site"])
        self.call("POST", f"/tasks/{slow['task']}/cancel", {"mode": "kill"})
        old = self.run("versioned", LABELS | {"taskquorum.version": "1"})
        self.end(old, "steps", steps=[{"name": "draft", "kind": "step", "result": 1}])
        self.call("DELETE", "/agents/versioned")
        epoch = self.agent("versioned", LABELS | {"taskquorum.version": "2"})
        new = old | {"epoch": until(lambda: self.poll("versioned", epoch, wait_ms=1000), "version 2 has the task")[0]["epoch"]}
        self.end(new, "start")
        self.end(new, "steps/await", hand_back={"code": "step_changed", "message": "on purpose", "wait_ms": 86_400_000})
        self.with_steps.append(old["task"])

    def steps(self) -> None:
        """Creates a task that has a step in every status and awaits a child, and a budget that asks its owner for more."""
        self.call("PUT", "/budgets/asks", {"limits": {"tokens": 20}, "when_exhausted": "ask"})
        held = self.run("stepping", budget="asks", cost_estimate={"tokens": 10})
        done = {"name": "ask", "result": {"text": "yes"}, "cost": {"tokens": 7}}
        failed = {"name": "ask", "n": 1, "status": "failed", "error": {"code": "refused"}}
        asleep = {"name": "nap", "status": "sleeping", "sleep_ms": 86_400_000}
        self.end(held, "steps", steps=[done, failed, asleep, {"name": "refund", "key": "7", "status": "begun"}])
        self.end(
            held, "steps/call", calls=[{"name": "awaited", "task": {"task_type": "awaited", "cost_estimate": {"tokens": 1}}}]
        )
        self.end(held, "steps/await", calls_ended=1)
        self.with_steps.append(held["task"])
        self.submit("asks-for-more", budget="asks", cost_estimate={"tokens": 50})

    def cost_limits(self) -> None:
        """Creates a task with a `max_cost` that has spent a part of it, and awaits a child."""
        held = self.run("limited", max_cost="0.50 USD")
        self.end(held, "steps", steps=[{"name": "ask", "result": 1, "cost": {"money": "0.125 USD"}}])
        self.end(held, "steps/call", calls=[{"name": "part", "task": {"task_type": "part", "max_cost": {"tokens": 5}}}])
        self.end(held, "steps/await", calls_ended=1, cost={"money": 7})
        self.with_steps.append(held["task"])
        self.limited = held["task"]

    def journal(self) -> None:
        """Creates a suspended task with a full journal, a fork of that task, and a cancelled task that awaits its last attempt.

        The suspended task has entries of every kind, marks, open questions, a queued signal, a warning and a held claim.
        """
        held = self.run("journaling", writes=["ledger/1"])
        task = held["task"]
        for vote in (1, 2):
            self.call("POST", f"/tasks/{task}/signals/vote", vote)
        question = {"prompt": "Pay?", "schema": {"type": "boolean"}, "deadline": "2099-01-01T00:00:00Z", "otherwise": False}
        entries = [
            {"name": "plan", "kind": "step", "status": "open"},
            {"name": "quote", "kind": "step", "result": 5, "parent": {"name": "plan"}, "notes": {"fingerprint": "f"}},
            {"name": "card", "kind": "step", "status": "failed", "error": {"code": "declined", "details": {"args": [1]}}},
            {"name": "wallet", "kind": "effect", "result": "paid", "called_after": 3},
            {"name": "card", "status": "reopen_at_retry"},
            {"name": "nap", "kind": "sleep", "status": "sleeping", "until": "2099-01-01T00:00:00Z"},
            {"name": "nap", "status": "cancel", "cancelled_after": 4},
            {"name": "vote", "kind": "signal", "status": "asked", "question": {"signal": "vote"}},
            {"name": "pay", "kind": "question", "status": "asked", "question": question},
            {"name": "go", "kind": "signal", "status": "asked", "question": {"signal": "go"}},
        ]
        warnings = [{"code": "step_changed", "message": "on purpose"}]
        self.end(held, "steps", steps=entries, notes={"exact": []}, warnings=warnings, sequence=1)
        self.end(held, "steps/call", calls=[{"name": "helper", "kind": "child", "task": {"task_type": "helper"}}])
        self.end(held, "steps/await", calls_ended=1, seen_number=self.call("GET", f"/tasks/{task}/steps")["last_number"])
        self.with_steps += [task, self.call("POST", f"/tasks/{task}/fork", {"from_step": 4})["id"]]
        cleaning = self.run("cleaning")
        self.end(cleaning, "steps", steps=[{"name": "pay", "kind": "question", "status": "asked", "question": question}])
        self.end(cleaning, "steps/await", seen_number=1)
        self.call("DELETE", "/agents/cleaning")
        assert self.call("POST", f"/tasks/{cleaning['task']}/cancel", {"grace_ms": 86_400_000})["status"] == "ready"

    def blobs(self) -> None:
        """Creates a blob that a key and a finished task refer to, and another whose upload has only started."""
        path = f"/blobs/{BLOB_SHA256}"
        for sha256 in (BLOB_SHA256, "0" * 64):
            self.call("POST", "/blobs", {"sha256": sha256, "bytes": len(BLOB)})
        assert self.node.call("PUT", f"{path}/parts/0", BLOB, **{"Content-Type": "application/octet-stream"}).status == 200
        assert self.call("POST", f"{path}/finish")["status"] == "stored"
        assert (
            self.node.call("PUT", "/state/file", {"value": {"$blob": BLOB_SHA256}}, Taskquorum_Blob_Member="$blob").status == 201
        )

        task = {"task_type": "with_blob", "task_data": {"$blob": BLOB_SHA256}}
        task_id = self.node.call("POST", "/tasks/distributed", task, Taskquorum_Blob_Member="$blob").body["id"]
        self.call("POST", f"/tasks/{task_id}/cancel", {})

    def statuses(self) -> dict[str, int]:
        found = self.call("GET", "/cluster/status")["tasks"]
        return {status: count for status, count in found.items() if count}

    def seen(self) -> dict[str, Any]:
        """Returns the API responses that every later release must reproduce from this data."""
        items = self.call("GET", "/tasks/distributed?limit=1000&consistency=local")["items"]
        tasks = {item["id"]: self.call("GET", f"/tasks/distributed/{item['id']}?include=events") for item in items}
        agents = self.call("GET", "/agents?limit=1000")["items"]
        status = self.call("GET", "/cluster/status")
        return {
            "tasks": tasks,
            "agents": {agent["agent_id"]: agent["agent_epoch"] for agent in agents},
            "statuses": self.statuses(),
            "revision": status["revision"],
            "state_hash": status["state_hash"]["hash"],
            "keys": {"config/a": self.call("GET", "/state/config/a")},
            "shared": {path: self.call("GET", path) for path in (*SHARED, f"/tasks/{self.limited}/cost")},
            "steps": {task: self.call("GET", f"/tasks/{task}/steps")["items"] for task in self.with_steps},
            "blobs": {BLOB_SHA256: BLOB.decode()},
        }


def make(kind: str, folder: Path) -> dict[str, Any]:
    with Cluster(1, timers=PRODUCT_TIMERS) as cluster:
        node = cluster.leader()
        maker = Maker(node)
        maker.fill()
        time.sleep(SETTLE_S)
        recorded_index = maker.call("GET", "/cluster/status")["state_hash"]["index"]
        seen = maker.seen()
        if kind == "clean":
            backup = [sys.executable, "-m", "taskquorum", "backup", str(folder / "backup.tqb"), "--server", node.url]
            subprocess.run(backup, check=True, timeout=60)
        node.kill(signal.SIGTERM if kind == "clean" else signal.SIGKILL)
        directory = cluster.directory / node.name
        pack(folder / f"{kind}.tar.gz", cluster.directory, node.name)
        last_index = json.loads(_native.inspect_directory(str(directory), 1))["log"]["last_index"]
    if last_index != recorded_index:
        sys.exit(f"the log grew from {recorded_index} to {last_index} entries during the recording. Delete {folder} and retry.")
    return seen


def main() -> None:
    folder = HERE / sys.argv[1]
    if (folder / "expected.json").exists():
        sys.exit(f"{folder} already exists, and golden files are never overwritten. Pass the name of a new release.")
    folder.mkdir(parents=True, exist_ok=True)
    expected = {kind: make(kind, folder) for kind in KINDS}
    (folder / "expected.json").write_text(compact_json(expected, depth=3) + "\n")


if __name__ == "__main__":
    main()
