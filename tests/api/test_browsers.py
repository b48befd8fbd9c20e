"""Tests which browser origins and hosts a node accepts, and the CORS headers that it sends to allowed origins."""

import asyncio
import re

import pytest

from taskquorum_server.auth.authenticator import AccessControl, configure_access
from taskquorum_server.auth.browsers import Browsers
from taskquorum_server.routes import ROUTES
from taskquorum_server.settings.config import load_config

from .fake import Answer, Api, read_head

APP = "https://app.example.org"
STATUS = "/api/v1/cluster/status"
ID = "0193e5a0-0000-7000-8000-00000000000a"


async def send(api: Api, method: str, target: str, host: str = "127.0.0.1:8080", **headers: str) -> Answer:
    """Sends a request without a body. The response body is read only if it has a Content-Length."""
    reader, writer = await asyncio.open_connection("127.0.0.1", api.port)
    lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    writer.write(f"{method} {target} HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n".encode())
    try:
        async with asyncio.timeout(10):
            status, shown = await read_head(reader)
            return Answer(status, shown, await reader.readexactly(int(shown.get("content-length", 0))))
    finally:
        writer.close()


def configure(api: Api, access: str, allowed: str = "") -> None:
    api.component(AccessControl).browsers = Browsers(access, load_config({"allowed_hosts": allowed}, {}).allowed_hosts)


@pytest.mark.parametrize("access", ["loopback", "insecure"])
async def test_every_route_refuses_a_foreign_origin_and_a_foreign_host(api: Api, access: str) -> None:
    configure(api, access)
    for route in ROUTES:
        path = re.sub(r"\{.*?\}", ID, route.path)
        by_origin = await send(api, route.method, path, Origin="https://foreign.example")
        by_host = await send(api, route.method, path, "foreign.example:8080", Origin="http://foreign.example:8080")
        assert (by_origin.status, by_origin.json["code"]) == (403, "foreign_origin"), route.name
        assert (by_host.status, by_host.json["code"]) == (403, "foreign_host"), route.name
        assert "allowed_hosts" in by_origin.json["detail"] and "allowed_hosts" in by_host.json["detail"]
    assert not api.native.proposed


async def test_hosts_that_public_dns_cannot_serve_are_accepted(api: Api) -> None:
    for host in ("127.0.0.1", "10.0.0.1:80", "[::1]:8080", "[::ffff:127.0.0.1]", "LocalHost:1", "node-1:8080", "taskquorum"):
        assert (await send(api, "GET", STATUS, host)).status == 200, host
    for host in ("127.0.0.1.foreign.example", "localhost.foreign.example:1", "foreign.", "127.0.0.1:1@foreign.example"):
        assert (await send(api, "GET", STATUS, host)).status == 403, host
    assert (await send(api, "GET", f"http://foreign.example{STATUS}")).status == 403


@pytest.mark.parametrize(
    ("host", "headers", "status"),
    [
        ("127.0.0.1:8080", {"Origin": "http://127.0.0.1:8080"}, 200),
        ("[::1]:8080", {"Origin": "http://[::1]:8080"}, 200),
        ("127.0.0.1:8080", {"Origin": "http://127.0.0.1:3000"}, 403),
        ("localhost", {"Origin": "http://localhost:3000"}, 403),
        ("127.0.0.1:8080", {"Origin": "null"}, 403),
        ("127.0.0.1:8080", {"Origin": "http://10.0.0.9:8080"}, 403),
        ("127.0.0.1:8080", {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors"}, 403),
        ("127.0.0.1:8080", {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}, 200),
        # These requests pass through nginx, which replaces Host with the name or address of its upstream.
        ("taskquorum", {"Origin": "http://localhost:8000"}, 200),
        ("127.0.0.1:8080", {"Origin": "https://tasks.example.org", "Sec-Fetch-Site": "same-origin"}, 200),
        ("taskquorum", {"Origin": "http://localhost:3000", "Sec-Fetch-Site": "same-site"}, 403),
        ("taskquorum", {"Origin": "http://foreign.example"}, 403),
    ],
)
async def test_only_same_origin_requests_and_navigations_are_accepted(
    api: Api, host: str, headers: dict[str, str], status: int
) -> None:
    assert (await send(api, "GET", STATUS, host, **headers)).status == status


async def test_a_node_accepts_the_names_of_the_members_and_its_own(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "machine.example.org")
    cluster = "a=A.example.org:5000,b=b.example.org:5000,c=[::1]:5000"
    config = load_config({"node_id": "a", "cluster": cluster, "http": "api.example.org:8080", "insecure": "1"}, {})
    api.component(AccessControl).browsers = configure_access(config, api.native.document).browsers
    for name in ("a", "b", "api", "machine"):
        host = f"{name}.example.org:8080"
        assert (await send(api, "GET", STATUS, host, Origin=f"http://{host}")).status == 200, host
    for host in ("example.org", "c.example.org", "a.example.org.foreign.example", "a.example.org@foreign.example"):
        assert (await send(api, "GET", STATUS, host)).json["code"] == "foreign_host", host
    assert (await send(api, "GET", STATUS, "a.example.org", Origin="http://b.example.org")).json["code"] == "foreign_origin"


async def test_a_listed_host_is_accepted_and_gets_no_cors(api: Api) -> None:
    configure(api, "loopback", "Tasks.Example.org")
    own = await send(api, "GET", STATUS, "tasks.example.org:8443", Origin="https://tasks.example.org:8443")
    assert own.status == 200 and "access-control-allow-origin" not in own.headers
    assert (await send(api, "GET", STATUS, Origin="https://tasks.example.org")).status == 403


@pytest.mark.parametrize("access", ["loopback", "insecure", "tokens"])
async def test_a_listed_origin_gets_cors_on_preflights_errors_and_streams(api: Api, access: str) -> None:
    configure(api, access, f"{APP}:443/")
    if access == "tokens":
        api.guard()
    page = {"Origin": APP, "Sec_Fetch_Site": "cross-site"}
    asked = {"Access_Control_Request_Method": "PUT", "Access_Control_Request_Headers": "authorization,if-match"}
    preflight = await send(api, "OPTIONS", "/api/v1/state/k", **page, **asked)
    assert preflight.headers["access-control-allow-headers"] == "authorization,if-match"
    assert "PUT" in preflight.headers["access-control-allow-methods"]
    page["Authorization"] = f"Bearer {api.token}"
    responses = [
        preflight,
        await send(api, "GET", STATUS, **page),
        await send(api, "GET", "/api/v1/watch", **page),
        await send(api, "GET", "/api/v1/nothing", **page),
        await send(api, "PUT", "/api/v1/state/k", Content_Length="99999999", **page),
    ]
    assert [response.status for response in responses] == [204, 200, 200, 404, 413]
    for response in responses:
        assert response.headers["access-control-allow-origin"] == APP
        assert "Taskquorum-Revision" in response.headers["access-control-expose-headers"]
    other = await send(api, "OPTIONS", "/api/v1/state/k", Origin="http://app.example.org", **asked)
    assert other.status >= 400 and "access-control-allow-origin" not in other.headers and other.headers["vary"] == "Origin"
