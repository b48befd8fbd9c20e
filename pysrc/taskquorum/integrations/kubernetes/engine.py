"""Runs the jobs of a pool as Kubernetes Jobs."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Sequence
from typing import Final

from taskquorum.integrations.kubernetes.connection import Connection, Item, RejectedError
from taskquorum.integrations.kubernetes.manifest import POOL_LABEL, JobTemplate
from taskquorum.integrations.kubernetes.status import read_jobs
from taskquorum.pools.engine import EngineError, Job, Launch
from taskquorum.pools.pool_file import PoolFile

EVENTS_DELAY_S: Final = 2.0
"""Time that an object must be pending before its events are read, and the time between two reads."""
EVENT_READS_MAX: Final = 4
"""Most objects whose events are read for one listing. The API server scans all events of the namespace for each."""

_STRICT: Final = {"fieldValidation": "Strict"}
_log = logging.getLogger(__name__)


class KubernetesEngine:
    """The `Engine` for Kubernetes. It creates, lists and deletes Jobs, and lists pods and events.

    Raises:
        PoolFileError: The pool file has a mistake, or there are no credentials for a cluster.
    """

    refusal: EngineError | None = None
    """Why the API server has refused to validate a job. It fails `--check`, but a running pool waits for it to be fixed."""

    def __init__(self, pool: PoolFile) -> None:
        self._name = pool.name
        self._job_name = re.compile(rf"{re.escape(pool.name)}-(0|[1-9][0-9]{{0,2}})")
        self._template = JobTemplate(pool)
        self._connection = Connection(pool)
        self._warnings = _Warnings(self._connection)
        try:
            self._dry_run(Launch(f"{pool.name}-0", pool.env, {}))
        except BaseException:
            self.close()
            raise

    def _dry_run(self, launch: Launch) -> None:
        """Has the API server validate a job without storing it. The pool also starts if the server cannot do that now."""
        try:
            _, warnings = self._connection.request(
                "POST", "jobs", "", _STRICT | {"dryRun": "All"}, self._template.manifest(launch)
            )
        except EngineError as error:
            status = error.status if isinstance(error, RejectedError) else None
            if isinstance(error, RejectedError) and status in (400, 422):
                raise self._template.mistake(error.reason) from None
            # The server validates a job before it finds that the name is taken.
            if status in (401, 403, 404):
                self.refusal = error
            if status != 409:
                _log.warning("Kubernetes has not validated the pool's jobs: %s", error)
            return
        for warning in re.findall(r'299 - "((?:[^"\\]|\\.)*)"', warnings):
            _log.warning("Kubernetes warns about the pool's jobs: %s", warning.replace('\\"', '"'))

    @property
    def place(self) -> str:
        return f"the namespace {self._connection.namespace} of Kubernetes at {self._connection.host}"

    def jobs(self) -> Sequence[Job]:
        selector = f"{POOL_LABEL}={self._name}"
        jobs = self._connection.items("jobs", labelSelector=selector)
        pods = self._connection.items("pods", labelSelector=selector)
        self._warnings.refresh()
        # A copy that someone has made of a job, such as `gpu-0-debug`, has the pool's label too.
        return [job for job in read_jobs(jobs, pods, self._warnings.last) if self._job_name.fullmatch(job.name)]

    def create(self, launch: Launch) -> bool:
        try:
            self._connection.request("POST", "jobs", "", _STRICT, self._template.manifest(launch))
        except RejectedError as error:
            if error.status != 409:
                raise
            # `jobs` never returns a Job of another program, so the pool would wait for its name without any explanation.
            others = f"{POOL_LABEL}!={self._name}"
            if self._connection.items("jobs", fieldSelector=f"metadata.name={launch.name}", labelSelector=others):
                raise EngineError(
                    f"the Job {launch.name} in the Kubernetes namespace {self._connection.namespace} does not belong to this "
                    "pool. Delete that Job, or give the pool another name"
                ) from None
            return False
        return True

    def stop(self, job: Job) -> None:
        self.delete(job)

    def delete(self, job: Job) -> None:
        # In the foreground, the Job keeps its name until its pods are gone. The precondition protects a newer Job that another
        # pool process has created under the same name.
        options = {"propagationPolicy": "Foreground", "preconditions": {"uid": job.uid}}
        try:
            self._connection.request("DELETE", "jobs", job.name, body=options)
        except RejectedError as error:
            if error.status not in (404, 409):
                raise

    def close(self) -> None:
        self._connection.close()


class _Warnings:
    """Caches the latest warning event of each object that stays pending. Objects that start normally cause no request."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._known: dict[str, tuple[float, str]] = {}
        """The time of the next read and the latest warning, by uid."""
        self._wanted: set[str] = set()

    def last(self, item: Item) -> str:
        uid = item["metadata"]["uid"]
        self._wanted.add(uid)
        return self._known.setdefault(uid, (time.monotonic() + EVENTS_DELAY_S, ""))[1]

    def refresh(self) -> None:
        """Reads the events that are due, and drops the objects that `last` was not called for since the previous refresh."""
        self._known = {uid: self._known[uid] for uid in self._wanted}
        self._wanted = set()
        now = time.monotonic()
        for due, uid in sorted((due, uid) for uid, (due, _) in self._known.items())[:EVENT_READS_MAX]:
            if due <= now:
                self._known[uid] = (now + EVENTS_DELAY_S, self._read(uid))

    def _read(self, uid: str) -> str:
        try:
            events = self._connection.items("events", fieldSelector=f"involvedObject.uid={uid},type=Warning")
        except RejectedError as error:
            return f"the reason is unknown: {error}"
        # The scheduler's warnings are out of date once the pod has a machine. Until then, the pod's status has the same text.
        events = [event for event in events if event.get("reason") != "FailedScheduling"]
        if not events:
            return ""
        event = max(events, key=lambda event: event.get("lastTimestamp") or event["metadata"]["creationTimestamp"])
        return f"{event.get('reason')}: {event.get('message', '').strip()}"
