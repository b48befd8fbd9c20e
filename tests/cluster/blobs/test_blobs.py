"""Tests values over 1 MiB and files on three real nodes, through the SDK, the command line and plain HTTP."""

import asyncio
import dataclasses
import hashlib
import json
import os
import random
import subprocess
import sys
from collections import Counter
from pathlib import Path

import msgspec
import pytest

from taskquorum import Agent, AsyncClient, Blob, Client, Dag, InvalidError, NotFoundError, Task
from taskquorum.common.process import child_environment
from taskquorum_server._native import BLOB_REFERENCE
from tests.support.blobs import listed, mirror, wait_copied
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of, sibling

pytestmark = pytest.mark.cluster
SHARED_NODES = 3

MIB = 1 << 20
OCTETS = {"Content-Type": "application/octet-stream"}
DECLARED = {"Taskquorum_Blob_Member": "$blob"}


def large(mib: float = 1.5) -> str:
    return os.urandom(int(mib * MIB / 2)).hex()


async def echo(ctx, data):
    return data


# ---- large values, which the SDK stores as blobs automatically -----------------------------------


@pytest.mark.slow
async def test_large_data_and_results_arrive_whole(shared: Cluster) -> None:
    values = [large(), {"text": large(9)}, "x" * (MIB - 2), "x" * (MIB - 1), "small"]
    async with fleet_of(shared, echo) as fleet:
        alone = [await fleet.run("echo", value) for value in values]
        together = await fleet.client.submit_many([fleet.task("echo", value) for value in values], wait=True)
        assert [task.result for task in alone] == [task.result for task in together] == values
        assert await fleet.client.result(alone[1].id) == values[1]
        shown = await fleet.client.get(alone[0].id)
        assert (shown["task_data"], shown.result) == (values[0], values[0])
        assert shown["requirements"]["labels"] == {"taskquorum.steps": "true"}, (
            "the task must not go to an agent without blob support"
        )
    assert shared.leader().call("GET", f"/tasks/{alone[2].id}/result").body == values[2], "a value that fits must stay inline"


async def test_large_results_reach_dependents_parents_and_later_attempts(shared: Cluster) -> None:
    text, ran = large(), Counter()

    async def length(ctx, data):
        return {"first": len(ctx.inputs["first"]), "data": data}

    async def work(ctx, data):
        stepped = await ctx.step("make", lambda: ran.update(["make"]) or text + "s")
        called = await ctx.call(sibling(ctx, "echo", text + "c"))
        await ctx.expand([sibling(ctx, "echo", text + "e", name="added")])
        return [stepped[-1], called[-1], len(stepped), len(called), (await ctx.read("large"))[-1]]

    async with fleet_of(shared, echo, length, work) as fleet:
        graph = Dag([fleet.task("echo", text, name="first"), fleet.task("length", text, name="last", dependencies=["first"])])
        assert (await fleet.client.submit(graph, wait=True)).result == {"last": {"first": len(text), "data": text}}
        await fleet.client.kv_put("large", text + "k")
        task = await fleet.run("work")
        assert task.result == ["s", "c", len(text) + 1, len(text) + 1, "k"] and ran == {"make": 1}
        steps = await fleet.client.steps(task.id)
        assert isinstance(steps[0]["result"], Blob) and await fleet.client.load(steps[0]["result"]) == text + "s"


async def test_a_retry_accepts_large_data(shared: Cluster) -> None:
    async def picky(ctx, data):
        return data[-3:]

    text = large()
    async with fleet_of(shared, picky) as fleet:
        failed = await fleet.run("picky", 7, retry={"max_attempts": 1})
        await fleet.client.retry(failed.id, data=text)
        assert (await fleet.client.wait(failed.id)).result == text[-3:]


def test_keys_hold_large_values_including_earlier_revisions(shared: Cluster) -> None:
    first, second = large(), large()
    with Client(shared.servers) as client:
        revision = client.kv_put("book", first)["revision"]
        client.transaction(lambda txn: txn.put("book", [txn.get("book"), second]))
        assert client.kv_get("book").value == [first, second] and client.kv_get("book", revision=revision).value == first
        (item,) = client.kv_list("book").items
        assert isinstance(item["value"], Blob) and client.load(item["value"]) == [first, second]
        event = next(client.watch(prefix="book", from_revision=revision))
        assert client.load(event.object["value"]) == first


def test_a_large_submit_is_idempotent_across_processes(shared: Cluster) -> None:
    program = (
        "import sys, taskquorum as tq\n"
        "with tq.Client(sys.argv[1]) as c:\n"
        "    print(c.submit(tq.Task('again', ['x' * (2 << 20), c.upload_blob(b'a')]), idempotency_key='again').id)"
    )
    line = [sys.executable, "-c", program, shared.servers]
    first, second = (subprocess.run(line, env=child_environment(), capture_output=True, check=True).stdout for _ in range(2))
    assert first == second


# ---- files ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("isolation", [None, "process"])
@pytest.mark.parametrize("text", ["small", large()], ids=["inline", "offloaded"])
def test_blobs_can_be_used_in_data_steps_checkpoints_and_results(
    shared: Cluster, serving, text: str, isolation: str | None
) -> None:
    kind, content = f"mirror-{isolation}-{len(text)}", os.urandom(1000)
    agent = Agent(shared.servers, drain_grace_s=0)
    agent.add(kind, mirror, **({} if isolation is None else {"isolation": isolation}))
    with serving(agent), Client(shared.servers) as client:
        data = {"text": text, "blob": client.upload_blob(content)}
        result = client.submit(Task(kind, data, retry={"backoff_ms": 1}), wait=True, timeout_s=60).result
        assert result["text"] == text[::-1] and result["saved"] == {"blob": result["blob"]}
        assert (client.read_blob(result["blob"]), result["blob"].size) == (content[::-1], 1000)
    shown = listed(shared.leader())
    assert (shown[data["blob"].sha256]["references"], shown[result["blob"].sha256]["references"]) == (1, 3)


@dataclasses.dataclass
class Scan:
    image: Blob


class Packed(msgspec.Struct):
    image: Blob


async def test_typed_functions_accept_and_return_blobs(shared: Cluster, tmp_path: Path) -> None:
    async def pack(ctx, scan: Scan) -> Packed:
        await ctx.download_blob(scan.image, tmp_path / "scan")
        return Packed(await ctx.upload_blob(tmp_path / "scan"))

    async with fleet_of(shared, pack, typed=True) as fleet:
        image = await fleet.client.upload_blob(b"pixels")
        assert (await fleet.run("pack", Scan(image))).result_as(Packed) == Packed(image)
        assert (await fleet.run("pack", {"image": {"$blob": image.sha256}})).error["code"] == "data_wrong_type"


@pytest.mark.parametrize("size", [0, 1, 4 * MIB, 9 * MIB + 1])
@pytest.mark.slow_cases
def test_the_command_line_stores_and_fetches_a_file(shared: Cluster, tmp_path: Path, size: int) -> None:
    def run(*arguments: object) -> subprocess.CompletedProcess[str]:
        line = [sys.executable, "-m", "taskquorum", *map(str, arguments), "--server", shared.follower().url]
        return subprocess.run(line, env=child_environment(), capture_output=True, text=True, check=False)

    # The content is the same in every run. A random file of one byte could equal a blob that another test has stored
    # on this cluster, and the count of references below would then be too high.
    content = random.Random(size).randbytes(size)
    (tmp_path / "in").write_bytes(content)
    uploaded = run("blob", "upload", tmp_path / "in", "--key", f"file-{size}")
    assert uploaded.returncode == 0, uploaded.stderr
    sha256 = uploaded.stdout.strip()
    assert sha256 == hashlib.sha256(content).hexdigest()
    assert run("blob", "download", sha256, tmp_path / "out").returncode == 0 and (tmp_path / "out").read_bytes() == content
    if size == 1:
        assert f"{sha256}\t1\tstored\t1\tnode-" in run("blob", "list").stdout
        assert json.loads(run("kv", "get", "file-1").stdout) == {"$blob": sha256, "bytes": 1, "tenant": "default"}
        missing = run("blob", "download", "0" * 64, tmp_path / "none")
        assert missing.returncode == 1 and f"the blob {'0' * 64} was not found" in missing.stderr
        assert sorted(path.name for path in tmp_path.iterdir()) == ["in", "out"]


async def test_several_clients_can_upload_the_same_blob_concurrently(shared: Cluster) -> None:
    content = os.urandom(13 * MIB)
    clients = [AsyncClient(node.url) for node in shared.nodes.values()]
    blobs = await asyncio.gather(*(client.upload_blob(content) for client in clients))
    assert [await client.read_blob(blobs[0]) for client in clients] == [content] * 3 and len(set(blobs)) == 1
    await asyncio.gather(*(client.close() for client in clients))


# ---- user data that looks like a blob reference --------------------------------------------------


async def test_data_that_looks_like_a_blob_reference_is_left_unchanged(shared: Cluster) -> None:
    node = shared.follower()
    async with fleet_of(shared, echo) as fleet:
        await fleet.client.kv_put("real", large())
        copied = node.call("GET", "/state/real").body["value"]
        assert copied["json"] is True
        stored = json.loads(f'{{{BLOB_REFERENCE}{copied["$blob"]}", "json": true}}')
        for text in (copied, stored, json.dumps(stored), {"$blob": "0" * 64}, f"blob:{copied['$blob']}"):
            assert (await fleet.run("echo", text)).result == text
            assert (await fleet.run("echo", [text, large(), Blob(copied["$blob"])])).result[0] == text
            by_hand = node.call("POST", "/tasks/distributed", {"task_type": fleet.prefix + "echo", "task_data": text}).body["id"]
            assert (await fleet.client.wait(by_hand)).result == node.call("GET", f"/tasks/{by_hand}/result").body == text
    assert listed(node)[copied["$blob"]]["references"] == 1 + 5 * 2, "only the key and the real references may be counted"


async def test_a_reference_to_a_blob_that_is_not_stored_is_rejected(shared: Cluster) -> None:
    async def invent(ctx, data):
        return Blob("1" * 64)

    begun = "2" * 64
    assert shared.leader().call("POST", "/blobs", {"sha256": begun, "bytes": 5}).body["status"] == "uploading"
    async with fleet_of(shared, invent) as fleet:
        for blob in (Blob("1" * 64), Blob(begun)):
            with pytest.raises(InvalidError, match=f"unknown_blob.*{blob.sha256}"):
                await fleet.client.kv_put("dangling", [blob])
            with pytest.raises(NotFoundError):
                await fleet.client.read_blob(blob)
        assert (await fleet.run("invent")).error["code"] == "unknown_blob"


async def test_a_blob_that_is_not_json_fails_only_its_own_task(shared: Cluster) -> None:
    async with fleet_of(shared, echo) as fleet:
        data = {"$blob": (await fleet.client.upload_blob(b"\xff")).sha256, "json": True, "bytes": "?", "holds": 1}
        body = {"task_type": fleet.prefix + "echo", "task_data": data}
        task = await fleet.client.wait(shared.leader().call("POST", "/tasks/distributed", body, **DECLARED).body["id"])
        assert task.error["code"] == "data_not_readable" and (await fleet.run("echo", 1)).result == 1


# ---- HTTP ----------------------------------------------------------------------------------------


def test_a_manual_upload_can_continue_through_any_node(shared: Cluster) -> None:
    content, (a, b, c) = os.urandom(30), shared.nodes.values()
    path = f"/blobs/{(sha256 := hashlib.sha256(content).hexdigest())}"
    assert a.call("PUT", f"{path}/parts/0", content, **OCTETS).body["code"] == "unknown_blob"
    assert a.call("POST", "/blobs", {"sha256": sha256, "bytes": 31}).body["bytes"] == 31
    assert a.call("POST", "/blobs", {"sha256": sha256, "bytes": 30}).body["received"] == 0
    parts = [(a, 0, 10, 10), (b, 20, 30, 10), (c, 5, 20, 20), (a, 0, 10, 20)]
    for node, start, stop, received in parts:
        assert node.call("PUT", f"{path}/parts/{start}", content[start:stop], **OCTETS).body["received"] == received
    assert b.call("POST", f"{path}/finish").body["status"] == "uploading"
    assert b.call("PUT", f"{path}/parts/20", bytes(11), **OCTETS).body["field"] == "offset"
    assert b.call("PUT", f"{path}/parts/20", bytes(10)).status == 415
    assert b.call("PUT", f"{path}/parts/20", bytes(10), **OCTETS).body["received"] == 30
    assert c.call("POST", f"{path}/finish").body["code"] == "blob_mismatch"
    assert c.call("PUT", f"{path}/parts/0", content, **OCTETS).body["received"] == 30
    stored = c.call("POST", f"{path}/finish").body
    assert stored["status"] == "stored" and len(stored["copies"]) >= 2
    assert a.call("POST", "/blobs", {"sha256": sha256, "bytes": 31}).body["field"] == "/bytes"
    spaced = b'{"value": [{ "$blob" :\n "%b"}]}' % sha256.encode()
    assert a.call("PUT", "/state/by-hand", spaced, **DECLARED).status == 201 and listed(b)[sha256]["references"] == 1
    assert b.call("GET", "/state/by-hand", Taskquorum_Blob_Member="$mine").body["value"] == [{"$mine": sha256}]
    assert a.call("PUT", "/state/by-hand", spaced, Taskquorum_Blob_Member='"').status == 400


def test_range_requests_follow_the_http_standard(shared: Cluster) -> None:
    content, node = os.urandom(6 * MIB), shared.follower()
    with Client(shared.servers) as client:
        blob = client.upload_blob(content)
    wait_copied(shared, blob)
    path = f"/blobs/{blob.sha256}"
    for header, wanted in {"0-0": content[:1], "5-": content[5:], "-7": content[-7:], f"9-{99 * MIB}": content[9:]}.items():
        answer = node.call("GET", path, Range=f"bytes={header}")
        assert (answer.status, answer.raw) == (206, wanted) and answer.headers["content-range"].endswith(f"/{len(content)}")
    for ignored in ("bytes=5-2", "bytes=0-1,5-6", "lines=1-2", "bytes=-"):
        answer = node.call("GET", path, Range=ignored)
        assert (answer.status, answer.raw, answer.headers["x-content-type-options"]) == (200, content, "nosniff")
    assert node.call("GET", path, Range=f"bytes={len(content)}-").status == 416
    assert node.call("GET", "/blobs/..%2F..%2Fwitness").body["field"] == "sha256"


async def test_templates_and_schedules_keep_their_blobs(shared: Cluster) -> None:
    async with fleet_of(shared, echo) as fleet:
        blob = await fleet.client.upload_blob(os.urandom(9))
        task = {"task_type": fleet.prefix + "echo", "task_data": blob}
        await fleet.client.put_document("templates", "with-file", {"graph": {"tasks": [{**task, "name": "a"}]}})
        await fleet.client.put_document("schedules", "with-file", {"cron": "0 0 1 1 *", "task": task})
        assert listed(shared.leader())[blob.sha256]["references"] == 2
        await fleet.run("echo")  # Wait for the agent, because a template is rejected while no agent can run its tasks.
        decompose = {"strategy": "template", "args": {"template": "with-file"}}
        made = await fleet.run("graph", retry={}, extra={"decompose": decompose})
        assert made.result == {"a": blob}


async def test_data_that_looks_like_a_blob_reference_is_left_unchanged_in_templates(shared: Cluster) -> None:
    """The server decodes and re-encodes a template and its arguments, which must not turn user data into references."""
    async with fleet_of(shared, echo) as fleet:
        blob = await fleet.client.upload_blob(os.urandom(9))
        name = BLOB_REFERENCE.split('"')[1]
        text = [{member: blob.sha256} for member in (name, f"{name}~", f'a"{name}')]
        task = {"name": "a", "task_type": fleet.prefix + "echo", "task_data": [text, {"$param": "given"}]}
        await fleet.client.put_document("templates", "with-text", {"graph": {"tasks": [task]}, "parameters": {"given": {}}})
        await fleet.run("echo")
        decompose = {"strategy": "template", "args": {"template": "with-text", "args": {"given": text}}}
        made = await fleet.run("graph", retry={}, extra={"decompose": decompose})
        assert made.result == {"a": [text, text]}
    assert listed(shared.leader())[blob.sha256]["references"] == 0
