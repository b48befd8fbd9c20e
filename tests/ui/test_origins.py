"""Tests cross-origin requests from a real browser to a node without tokens, and the dashboard behind nginx."""

from contextlib import ExitStack

import pytest

from taskquorum import Client, Task
from tests.support import nginx
from tests.support.browser import Watched, browser, missing
from tests.support.cluster import Cluster
from tests.support.skip import Skip

pytestmark = [pytest.mark.cluster, pytest.mark.external]

EMPTY_SITE = f"server {{ {nginx.LISTEN} default_type text/html; return 200 '<title>Another site</title>'; }}"
CANCEL_UNSEEN = "url => fetch(url, {method: 'POST', mode: 'no-cors'}).then(response => response.type)"
WRITE_AND_WATCH = """async api => {
    const request = {method: "PUT", headers: {"Content-Type": "application/json"}, body: '{"value": 1}'};
    const written = await fetch(`${api}/state/k`, request);
    const refused = await (await fetch(`${api}/state/none`)).json();
    await new Promise((opened, failed) => Object.assign(new EventSource(`${api}/watch`), {onopen: opened, onerror: failed}));
    return [written.headers.has("Taskquorum-Revision"), refused.status];
}"""


def test_browser_requests_are_accepted_only_from_the_dashboard_and_listed_origins(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    if missing():
        pytest.skip(missing())
    try:
        nginx.program()
    except Skip as reason:
        pytest.skip(str(reason))
    with ExitStack() as stack:
        foreign, listed = (stack.enter_context(nginx.nginx(EMPTY_SITE, tmp_path_factory.mktemp("site"))) for _ in range(2))
        node = stack.enter_context(Cluster(1, settings=f'small = true\nallowed_hosts = ["{listed}"]\n')).leader()
        proxy = stack.enter_context(nginx.nginx(nginx.documented_site([node]), tmp_path_factory.mktemp("proxy")))
        client, dashboard = stack.enter_context(Client(node.url)), Watched(stack.enter_context(browser()), proxy)
        task_id, page = client.submit(Task("none")).id, dashboard.page

        page.goto(foreign)
        assert page.evaluate(CANCEL_UNSEEN, f"{node.url}/api/v1/tasks/{task_id}/cancel") == "opaque"
        assert client.get(task_id).status == "ready"

        page.goto(listed)
        assert page.evaluate(WRITE_AND_WATCH, f"{node.url}/api/v1") == [True, 404]

        dashboard.open(f"tasks/{task_id}")
        page.get_by_role("button", name="Cancel…").click()
        page.get_by_role("dialog").get_by_role("button", name="Cancel the task").click()
        dashboard.see("The task is cancelled.", within="body")
        assert client.get(task_id).status == "cancelled"
