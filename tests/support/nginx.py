"""Runs a real nginx on loopback, with its default settings or with the configuration in docs/operations/deploy.md."""

import contextlib
import re
import shutil
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.cluster import Node
from tests.support.ports import free_ports
from tests.support.process import Process
from tests.support.skip import Skip
from tests.support.waiting import until

MANUAL = Path(__file__).resolve().parents[2] / "docs" / "operations" / "deploy.md"
LISTEN = "listen 80;"


def program() -> str:
    """Returns the path of nginx. Raises Skip if it is not installed."""
    if found := shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin"):
        return found
    raise Skip("nginx is missing. Run `apt-get install nginx`.")


def default_site(node: Node, settings: str = "") -> str:
    """Returns the smallest configuration that forwards to a node, with `settings` added to its server block."""
    return f"server {{ {LISTEN} {settings} location / {{ proxy_pass {node.url}; }} }}"


def documented_site(nodes: Sequence[Node], *, below_path: bool = False) -> str:
    """Returns the manual's configuration for these nodes. With `below_path`, the manual's changes for a path are applied."""
    site, changes = re.findall(r"```nginx\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    if below_path:
        mapping, location, proxy_pass = re.findall(r"^ *(?:map|location|proxy_pass) .*$", changes, re.MULTILINE)
        site = mapping + site.replace("location / {", location).replace("proxy_pass http://taskquorum;", proxy_pass)
    return re.sub(r"10\.0\.0\.(\d):8080", lambda found: f"127.0.0.1:{nodes[(int(found[1]) - 1) % len(nodes)].http_port}", site)


@contextlib.contextmanager
def nginx(site: str, folder: Path) -> Iterator[str]:
    """Runs nginx with this content of its http block, and yields its URL. `access.log` in the folder has one status per line."""
    [port] = free_ports(1)
    paths = "".join(f"{kind}_temp_path '{folder}/{kind}';" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid '{folder}/pid'; error_log stderr; events {{}} "
        f"http {{ log_format status $status; access_log '{folder}/access.log' status; {paths} "
        f"{site.replace(LISTEN, f'listen 127.0.0.1:{port};')} }}"
    )
    with Process([program(), "-c", str(folder / "nginx.conf")], folder / "nginx.log") as process:

        def is_listening() -> bool:
            assert process.alive, process.log_tail()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        until(is_listening, "nginx listens")
        yield f"http://127.0.0.1:{port}"


def count_responses(folder: Path, status: int) -> int:
    return (folder / "access.log").read_text().split().count(str(status))
