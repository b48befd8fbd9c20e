"""Describes the cluster under test, and keeps a run's tasks apart from its other work."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass
from typing import Any, Final

import requests
from gevent.pool import Pool

LABEL: Final = "loadtest"
TIMEOUT_S: Final = 30
CONNECTIONS: Final = 32
PAGE_TASKS: Final = 1_000
FRUITLESS_PAGES_MAX: Final = 20
"""Deleting stops after this many pages in a row of which no task could be deleted."""
UNFINISHED: Final = ("ready", "assigned", "running", "delayed", "cancelling")


class UnusableCluster(Exception):
    """The cluster cannot be reached, or the token cannot do all that a run needs."""


@dataclass(frozen=True)
class Target:
    """One run on a cluster. Its tasks have a type of their own, and require a label that only the run's workers have."""

    servers: list[str]
    run_id: str

    @property
    def task_type(self) -> str:
        return f"{LABEL}-{self.run_id}"

    @property
    def labels(self) -> dict[str, str]:
        return {LABEL: self.run_id}

    def task(self, **fields: Any) -> dict[str, Any]:
        return {"task_type": self.task_type, "requirements": {"labels": self.labels}, **fields}

    def check(self) -> None:
        """Raises UnusableCluster unless the token can work on tasks, and list and delete them so that none is left behind."""
        with self._session() as session:
            self._own_tasks(session)
            response = self._request(session, "DELETE", "/tasks/distributed/00000000-0000-7000-8000-000000000000")
            heartbeat = self._request(session, "POST", f"/agents/{self.task_type}/heartbeat", json={"agent_epoch": 1})
        if heartbeat.status_code == 403:
            raise UnusableCluster(f"the run could not work on its tasks: {heartbeat.text[:300]}")
        if response.status_code != 404:
            raise UnusableCluster(f"the run could not delete its tasks: {response.text[:300]}")

    def delete_tasks(self) -> int:
        """Cancels and deletes the run's tasks, and returns their number."""
        deleted = fruitless_pages = 0
        with self._session() as session:
            while tasks := self._own_tasks(session):
                count = sum(Pool(CONNECTIONS).imap_unordered(lambda task: self._delete(session, task), tasks))
                deleted += count
                fruitless_pages = 0 if count else fruitless_pages + 1
                if fruitless_pages == FRUITLESS_PAGES_MAX:
                    raise UnusableCluster(f"some tasks of the type {self.task_type} could not be deleted")
                if not count:
                    time.sleep(0.5)
        return deleted

    def _delete(self, session: requests.Session, task: dict[str, Any]) -> bool:
        if task["status"] in UNFINISHED:
            self._request(session, "POST", f"/tasks/{task['id']}/cancel", json={"mode": "kill"})
        return self._request(session, "DELETE", f"/tasks/distributed/{task['id']}").status_code == 200

    def _own_tasks(self, session: requests.Session) -> list[dict[str, Any]]:
        query = {"task_type": self.task_type, "limit": PAGE_TASKS}
        response = self._request(session, "GET", "/tasks/distributed", params=query)
        if response.status_code != 200:
            raise UnusableCluster(f"the run could not list its tasks: {response.text[:300]}")
        tasks: list[dict[str, Any]] = response.json()["items"]
        return tasks

    def _request(self, session: requests.Session, method: str, path: str, **options: Any) -> requests.Response:
        """Sends a request to the first node that responds."""
        errors = []
        for server in self.servers:
            try:
                return session.request(method, f"{server}/api/v1{path}", timeout=TIMEOUT_S, **options)
            except requests.RequestException as error:
                errors.append(error)
        raise UnusableCluster(f"no node responded: {errors[0]}")

    def _session(self) -> requests.Session:
        session = requests.Session()
        for scheme in ("http://", "https://"):
            session.mount(scheme, requests.adapters.HTTPAdapter(pool_maxsize=CONNECTIONS))
        authorize(session)
        return session


def servers_in(text: str) -> list[str]:
    """Returns the URLs in a comma-separated list, in which the scheme is optional."""
    addresses = [address.strip().rstrip("/") for address in text.split(",") if address.strip()]
    return [address if "://" in address else f"http://{address}" for address in addresses]


def authorize(session: requests.Session) -> None:
    """Applies the variables `TASKQUORUM_TOKEN` and `TASKQUORUM_CA`, as the SDK does."""
    session.trust_env = False
    if token := os.environ.get("TASKQUORUM_TOKEN", "").strip():
        session.headers["Authorization"] = f"Bearer {token}"
    if ca_file := os.environ.get("TASKQUORUM_CA"):
        session.verify = ca_file
