"""A proxy in front of a real node that records the SDK's requests, and can lose or withhold their responses."""

import asyncio
import contextlib
import json
from typing import Any

from aiohttp import web

from tests.support.http_proxy import HttpProxy
from tests.support.waiting import eventually


def problem(status: int, code: str, **more: Any) -> web.Response:
    headers = {"Retry-After": "0"} if status in (429, 503) else {}
    return web.json_response(
        document(status, code, **more), status=status, headers=headers, content_type="application/problem+json"
    )


def document(status: int, code: str, **more: Any) -> dict[str, Any]:
    return {"type": "about:blank", "title": code, "status": status, "detail": f"{code} happened", "code": code, **more}


class RecordingProxy(HttpProxy):
    """A proxy that records requests and can drop their responses. It listens from its creation until `stop` is called."""

    def __init__(self, upstream: str) -> None:
        super().__init__(upstream)
        self.requests: list[str] = []
        """The method and path of each request."""
        self.reports: list[dict[str, Any]] = []
        """The body of each report of an agent."""
        self.is_down = False
        """If true, new requests get the 503 of a node that has no leader."""
        self.loses_once: str | None = None
        """A path suffix. The next matching request reaches the node, but its connection is closed without a response."""
        self.withholds: str | None = None
        """A path suffix. All matching requests reach the node, but their responses never arrive."""
        self._serving = contextlib.ExitStack()
        self._serving.enter_context(self.serving())

    def stop(self) -> None:
        self._serving.close()

    def reported(self, part: str, task_id: str) -> list[dict[str, Any]]:
        """Returns a task's items in one part of the reports: `begun`, `progress` or `results`."""
        return [item for report in self.reports for item in report.get(part, []) if item["task_id"] == task_id]

    async def received(self, text: str, count: int = 1) -> None:
        """Waits until `count` requests end with `text`."""

        async def enough() -> bool:
            return sum(request.endswith(text) for request in self.requests) >= count

        await eventually(enough, True)

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        body = await request.read()
        self.requests.append(f"{request.method} {request.path}")
        if request.path.endswith("/report"):
            self.reports.append(json.loads(body))
        if self.is_down:
            return problem(503, "no_leader")
        is_lost, is_withheld = (end is not None and request.path.endswith(end) for end in (self.loses_once, self.withholds))
        if not is_lost and not is_withheld:
            return await super()._handle(request)
        if is_lost:
            self.loses_once = None
        async with self._session.request(request.method, self._upstream + request.path_qs, data=body, headers=request.headers):
            if is_withheld:
                await asyncio.Event().wait()
        assert request.transport is not None
        request.transport.close()
        return web.Response()
