"""The live page's files, and the stream that feeds it. What a browser makes of them is tested in tests/ui."""

import asyncio
import json
import re
from typing import Any

import pytest

from taskquorum_server.features.dashboard import feed as dashboard_feed
from taskquorum_server.features.dashboard.feed import REVISIONS_READ_MAX, TASKS_LISTED_MAX, percentile
from taskquorum_server.features.dashboard.handlers import FOLDER

from .fake import Api, read_head

FILES = [path for path in sorted(FOLDER.rglob("*")) if path.is_file()]
VIEW_BYTES_MAX = 200_000
TASK = "01990000-0000-7000-8000-{:012x}"


async def test_every_file_is_served_with_its_type_and_nothing_runs_inline(api: Api) -> None:
    types = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
    for path in FILES:
        answer = await api.call("GET", f"/ui/{path.relative_to(FOLDER).as_posix()}")
        assert (answer.status, answer.body) == (200, path.read_bytes())
        assert answer.headers["content-type"].startswith(types[path.suffix])
        assert answer.headers["x-content-type-options"] == "nosniff"
        policy = answer.headers["content-security-policy"]
        assert "default-src 'none'" in policy and "script-src 'self'" in policy and "unsafe" not in policy
    assert (await api.call("GET", "/ui/")).body == (FOLDER / "index.html").read_bytes()
    assert (await api.call("GET", "/ui")).headers["location"] == "/ui/"


@pytest.mark.parametrize("name", ["none.js", "../api/app.py", "..%2Fapi%2Fapp.py", "views"])
async def test_nothing_else_is_served(api: Api, name: str) -> None:
    assert (await api.call("GET", f"/ui/{name}")).status == 404


async def test_a_file_that_is_known_is_not_sent_again(api: Api) -> None:
    tag = (await api.call("GET", "/ui/app.js")).headers["etag"]
    again = await api.call("GET", "/ui/app.js", If_None_Match=tag)
    assert (again.status, again.body, again.headers["etag"]) == (304, b"", tag)
    assert (await api.call("GET", "/ui/app.js", If_None_Match='"other"')).status == 200


def test_the_page_is_small_and_needs_no_other_server() -> None:
    assert sum(path.stat().st_size for path in FILES) <= VIEW_BYTES_MAX
    for path in FILES:
        text = path.read_text().replace("http://www.w3.org/2000/svg", "")
        assert not re.search(r"https?://|innerHTML|insertAdjacentHTML|document\.write|\beval\(", text), path.name


def test_the_page_names_all_its_modules_so_that_none_waits_for_another() -> None:
    index = (FOLDER / "index.html").read_text()
    modules = {path.relative_to(FOLDER).as_posix() for path in FILES if path.suffix == ".js"}
    assert set(re.findall(r'(?:src|rel="modulepreload" href)="([\w/]+\.js)"', index)) == modules
    assert "<style" not in index and not re.search(r"\son\w+=|\sstyle=|<script(?! type=\"module\" src)", index)


# ---- the stream ----------------------------------------------------------------------------------


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """A look every 20 ms, whatever it takes."""
    monkeypatch.setattr(dashboard_feed, "TICK_S", 0.02)
    monkeypatch.setattr(dashboard_feed, "LOOP_SHARE", 1.0)


class Page:
    """A reader of the stream."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader

    async def next(self) -> tuple[str, Any]:
        """The next message: its name and data."""
        async with asyncio.timeout(5):
            while True:
                line = await self._reader.readline()
                if line.startswith(b"event: "):
                    data = await self._reader.readline()
                    return line[7:].decode().strip(), json.loads(data.removeprefix(b"data: "))


async def open_page(api: Api) -> tuple[Page, asyncio.StreamWriter]:
    reader, writer = await api.open("GET", "/api/v1/ui/stream")
    assert (await read_head(reader))[1]["content-type"] == "text/event-stream"
    return Page(reader), writer


def change(revision: int, task: int, parent: int | None = None) -> tuple[int, bytes]:
    """A revision at which one task changed."""
    shown = {"parent_task_id": parent and TASK.format(parent)}
    return revision, json.dumps([{"kind": "task", "type": "ready", "id": TASK.format(task), "object": shown}]).encode()


async def test_a_page_gets_the_whole_picture_and_then_what_changed(api: Api) -> None:
    api.native.view |= {"tasks": {"ready": 2, "completed": 5}, "tasks_submitted": 7}
    page, writer = await open_page(api)
    name, hello = await page.next()
    assert (name, hello["node_id"], hello["status"]["leader"]) == ("hello", "node-1", "node-1")
    assert len(hello["rows"][-1]) == len(hello["columns"])
    api.native.rows = [change(10, 1, parent=9), change(11, 1), (12, b'[{"kind":"lock","id":"a"}]')]
    name, tick = await page.next()
    assert (name, tick["changed"]) == ("tick", {"kinds": ["lock", "task"], "tasks": [TASK.format(1), TASK.format(9)]})
    row = dict(zip(hello["columns"], tick["rows"][0], strict=True))
    assert (row["waiting"], row["submitted_per_s"]) == (2, 0)
    assert (await page.next())[1]["changed"] == {"kinds": [], "tasks": []}
    writer.close()


async def test_many_changes_are_one_message_of_bounded_size(api: Api) -> None:
    page, writer = await open_page(api)
    await page.next()
    tasks = [{"kind": "task", "id": TASK.format(number), "object": {}} for number in range(TASKS_LISTED_MAX + 1)]
    api.native.rows = [(10, json.dumps(tasks).encode())]
    assert (await page.next())[1]["changed"] == {"kinds": ["task"], "tasks": None}
    api.native.rows = [change(revision, revision) for revision in range(11, 11 + REVISIONS_READ_MAX)]
    assert (await page.next())[1]["changed"] is None
    writer.close()


async def test_who_missed_a_look_is_told_that_anything_may_have_changed(api: Api) -> None:
    page, writer = await open_page(api)
    for _ in range(3):
        await page.next()
    looks = api.services.dashboard
    shown = json.loads((looks.message_since(looks.tick - 2) or b"").partition(b"data: ")[2])
    assert shown["changed"] is None and len(shown["rows"]) == 2
    assert looks.message_since(looks.tick) is None
    writer.close()


def test_percentiles_are_taken_between_the_bounds() -> None:
    buckets = [(100, 0), (200, 50), (400, 100), (None, 100)]
    assert [percentile(buckets, share) for share in (0.25, 0.5, 0.75, 0.99)] == [150, 200, 300, 396]
    assert percentile([(100, 0), (None, 3)], 0.5) == 100
    assert percentile([(100, 0), (None, 0)], 0.5) is None


# ---- who sees whom -------------------------------------------------------------------------------


async def test_a_node_that_does_not_answer_has_no_view(api: Api) -> None:
    own = {"node_id": "node-1", "status": "healthy"}
    api.native.view["nodes"] = [
        own, {"node_id": "node-2", "status": "down", "http_address": "127.0.0.1:1"}, {"node_id": "node-3", "http_address": None},
    ]  # fmt: skip
    views = (await api.call("GET", "/cluster/views")).json["views"]
    assert [(view["node_id"], view["problem"]) for view in views] == [
        ("node-1", None), ("node-2", "it did not answer"), ("node-3", "its HTTP address is not known"),
    ]  # fmt: skip
    assert views[0]["sees"]["node-2"] == "down"
