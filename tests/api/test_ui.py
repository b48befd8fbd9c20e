"""Tests the dashboard's static files and its event stream. Browser tests are in tests/ui."""

import asyncio
import gc
import json
import re
import time
from pathlib import Path
from typing import Any

import pytest

from taskquorum_server.features.dashboard import feed as dashboard_feed
from taskquorum_server.features.dashboard.feed import REVISIONS_READ_MAX, TASKS_LISTED_MAX, DashboardFeed, percentile
from taskquorum_server.features.dashboard.handlers import FOLDER

from .fake import Api, read_head

FILES = [path for path in sorted(FOLDER.rglob("*")) if path.is_file()]
VIEW_BYTES_MAX = 215_000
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
    assert (await api.call("GET", "/ui")).headers["location"] == "ui/"


@pytest.mark.parametrize("name", ["none.js", "../api/app.py", "..%2Fapi%2Fapp.py", "views"])
async def test_nothing_else_is_served(api: Api, name: str) -> None:
    assert (await api.call("GET", f"/ui/{name}")).status == 404


async def test_a_cached_file_returns_304(api: Api) -> None:
    tag = (await api.call("GET", "/ui/app.js")).headers["etag"]
    again = await api.call("GET", "/ui/app.js", If_None_Match=tag)
    assert (again.status, again.body, again.headers["etag"]) == (304, b"", tag)
    assert (await api.call("GET", "/ui/app.js", If_None_Match='"other"')).status == 200


def imported_by(module: Path) -> set[Path]:
    """Returns a module and all modules that it imports statically, directly or indirectly."""
    found, pending = set(), [module]
    while pending:
        path = pending.pop().resolve()
        if path not in found:
            found.add(path)
            pending += [path.parent / name for name in re.findall(r'from "(\.[\w./-]+\.js)";', path.read_text())]
    return found


def test_every_view_is_small() -> None:
    """The browser loads the shell and one view, so the limit applies to each view with its imports and all stylesheets."""
    shell = imported_by(FOLDER / "app.js") | {path for path in FILES if path.suffix != ".js"}
    for view in (FOLDER / "views").glob("*.js"):
        assert sum(path.stat().st_size for path in shell | imported_by(view)) <= VIEW_BYTES_MAX, view.name


def test_no_module_imports_itself_and_the_shell_imports_no_folder() -> None:
    """Checks that there is no import cycle, and that the top-level modules (the shell) import no subfolder.

    The shell loads views on demand. Importing a view statically would make the folders depend on each other.
    """
    for module in FOLDER.rglob("*.js"):
        direct = [module.parent / name for name in re.findall(r'from "(\.[\w./-]+\.js)";', module.read_text())]
        below = {path for one in direct for path in imported_by(one)}
        assert module.resolve() not in below, module.name
        assert module.parent != FOLDER or {path.parent for path in below} <= {FOLDER.resolve()}, module.name


def test_the_page_needs_no_other_server_and_writes_no_html() -> None:
    for path in FILES:
        text = path.read_text().replace("http://www.w3.org/2000/svg", "")
        assert not re.search(r"https?://|innerHTML|insertAdjacentHTML|document\.write|\beval\(", text), path.name


def test_the_index_preloads_exactly_the_modules_of_the_first_view() -> None:
    index = (FOLDER / "index.html").read_text()
    needed = imported_by(FOLDER / "app.js") | imported_by(FOLDER / "views/tasks.js")
    modules = {path.relative_to(FOLDER.resolve()).as_posix() for path in needed}
    assert set(re.findall(r'(?:src|rel="modulepreload" href)="([\w/]+\.js)"', index)) == modules
    assert "<style" not in index and not re.search(r"\son\w+=|\sstyle=|<script(?! type=\"module\" src)", index)


# ---- the stream ----------------------------------------------------------------------------------


@pytest.fixture(autouse=True)
def no_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps the feed from taking a sample by itself while a test prepares the next changes."""
    monkeypatch.setattr(dashboard_feed, "TICK_S", 3_600)


class Page:
    """Reads the dashboard's event stream."""

    def __init__(self, reader: asyncio.StreamReader) -> None:
        self._reader = reader

    async def next(self) -> tuple[str, Any]:
        """Returns the event name and data of the next message."""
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


async def next_sample(api: Api, page: Page) -> tuple[str, Any]:
    """Makes the feed take a sample now, and returns its message."""
    feed = api.component(DashboardFeed)
    feed.stop()
    feed._tick()
    return await page.next()


def change(revision: int, task: int, parent: int | None = None) -> tuple[int, bytes]:
    """Builds a revision in which one task changed."""
    shown = {"parent_task_id": parent and TASK.format(parent)}
    return revision, json.dumps([{"kind": "task", "type": "ready", "id": TASK.format(task), "object": shown}]).encode()


async def test_the_dashboard_gets_the_full_state_and_then_changes(api: Api) -> None:
    api.native.view |= {"tasks": {"ready": 2, "completed": 5}, "tasks_submitted": 7}
    page, writer = await open_page(api)
    name, hello = await page.next()
    assert (name, hello["node_id"], hello["status"]["leader"]) == ("hello", "node-1", "node-1")
    assert len(hello["rows"][-1]) == len(hello["columns"])
    api.native.rows = [change(10, 1, parent=9), change(11, 1), (12, b'[{"kind":"lock","id":"a"}]')]
    name, tick = await next_sample(api, page)
    assert (name, tick["changed"]) == ("tick", {"kinds": ["lock", "task"], "tasks": [TASK.format(1), TASK.format(9)]})
    row = dict(zip(hello["columns"], tick["rows"][0], strict=True))
    assert (row["waiting"], row["submitted_per_s"]) == (2, 0)
    assert (await next_sample(api, page))[1]["changed"] == {"kinds": [], "tasks": []}
    writer.close()


async def test_many_changes_are_one_message_of_bounded_size(api: Api) -> None:
    page, writer = await open_page(api)
    await page.next()
    tasks = [{"kind": "task", "id": TASK.format(number), "object": {}} for number in range(TASKS_LISTED_MAX + 1)]
    api.native.rows = [(10, json.dumps(tasks).encode())]
    assert (await next_sample(api, page))[1]["changed"] == {"kinds": ["task"], "tasks": None}
    api.native.rows = [change(revision, revision) for revision in range(11, 11 + REVISIONS_READ_MAX)]
    assert (await next_sample(api, page))[1]["changed"] is None
    writer.close()


async def test_a_client_that_missed_a_tick_must_assume_that_everything_changed(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dashboard_feed, "TICK_S", 0.02)
    monkeypatch.setattr(dashboard_feed, "LOOP_SHARE", 1.0)
    page, writer = await open_page(api)
    for _ in range(3):
        await page.next()
    looks = api.component(DashboardFeed)
    shown = json.loads((looks.message_since(looks.tick - 2) or b"").partition(b"data: ")[2])
    assert shown["changed"] is None and len(shown["rows"]) == 2
    assert looks.message_since(looks.tick) is None
    writer.close()


async def test_a_stall_during_a_sample_does_not_silence_the_dashboard(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dashboard_feed, "TICK_S", 0.01)
    gc.collect()  # A full collection during the sample would count as its cost.
    counters = api.native.counters

    def stall() -> bytes:
        time.sleep(0.5)
        return counters()

    with monkeypatch.context() as patch:
        patch.setattr(api.native, "counters", stall)
        page, writer = await open_page(api)
        await page.next()
    assert (await page.next())[0] == "tick"
    writer.close()


async def test_costly_samples_are_taken_less_often(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dashboard_feed, "TICK_S", 0.01)
    counters = api.native.counters

    def compute() -> bytes:
        end = time.thread_time() + 0.005
        while time.thread_time() < end:
            pass
        return counters()

    monkeypatch.setattr(api.native, "counters", compute)
    opened_at = time.monotonic()
    page, writer = await open_page(api)
    for _ in range(2):
        await page.next()
    assert time.monotonic() - opened_at > 0.45
    writer.close()


def test_percentiles_are_interpolated_between_bucket_bounds() -> None:
    buckets = [(100, 0), (200, 50), (400, 100), (None, 100)]
    assert [percentile(buckets, share) for share in (0.25, 0.5, 0.75, 0.99)] == [150, 200, 300, 396]
    assert percentile([(100, 0), (None, 3)], 0.5) == 100
    assert percentile([(100, 0), (None, 0)], 0.5) is None


# ---- each node's view of its peers ---------------------------------------------------------------


async def test_an_unreachable_node_has_no_view(api: Api) -> None:
    own = {"node_id": "node-1", "status": "healthy"}
    api.native.view["nodes"] = [
        own, {"node_id": "node-2", "status": "down", "http_address": "127.0.0.1:1"}, {"node_id": "node-3", "http_address": None},
    ]  # fmt: skip
    views = (await api.call("GET", "/cluster/views")).json["views"]
    assert [(view["node_id"], view["problem"]) for view in views] == [
        ("node-1", None), ("node-2", "it did not respond"), ("node-3", "its HTTP address is not known"),
    ]  # fmt: skip
    assert views[0]["sees"]["node-2"] == "down"
