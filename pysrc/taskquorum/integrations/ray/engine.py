"""Runs the jobs of a pool through Ray's Jobs API."""

from __future__ import annotations

import math
import os
import re
import secrets
import shlex
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from taskquorum.common.urls import without_userinfo
from taskquorum.integrations.ray.jobs_client import ADDRESS_VARIABLE, JobsClient, RayRefusedError, engine_errors
from taskquorum.integrations.ray.runtime_env import read_runtime_env
from taskquorum.pools.decision import has_ended
from taskquorum.pools.engine import Job, JobState, Launch
from taskquorum.pools.pool_file import PoolFile

DEFAULT_ADDRESS: Final = "http://127.0.0.1:8265"
REUSE_S: Final = 5.0
"""Time for which an ended job keeps its name.

Ray's monitor of a job runs for about three more seconds, and would mark a new job with the same name as failed, or
recreate the record of a deleted one.
"""
STOP_AGAIN_S: Final = 30.0
"""Time beyond the grace period after which a job that has not reacted to a stop request is ended by force."""
PENDING_S: Final = 10.0
"""Time after which a pending job is reported. Ray gives no reason while a job is pending."""

_PREFIX: Final = "taskquorum."
_STATES: Final[dict[str, JobState]] = {
    "PENDING": "pending",
    "RUNNING": "running",
    "SUCCEEDED": "succeeded",
    "STOPPED": "failed",
    "FAILED": "failed",
}
_CANCEL: Final = """\
import sys, ray
from ray.dashboard.modules.job.common import JOB_ACTOR_NAME_TEMPLATE as name, SUPERVISOR_ACTOR_RAY_NAMESPACE as namespace
ray.kill(ray.get_actor(name.format(job_id=sys.argv[1]), namespace=namespace))
"""
"""The Jobs API cannot stop a job that waits for resources. This program runs as a job without resources and ends such a job."""


class RayEngine:
    """The engine of `taskquorum pool ray`. The constructor raises `PoolFileError`, and does not connect."""

    def __init__(self, pool: PoolFile) -> None:
        section = pool.section
        section.only("address", "ca", "runtime_env", "token_file")
        self._pool = pool
        self._address = _address(pool)
        self._ca = section.text("ca")
        if self._ca is not None:
            self._ca = str(pool.path.parent / self._ca)
            if not os.path.exists(self._ca):
                raise section.wrong("ca", "the path of an existing CA certificate")
        self._runtime_env = read_runtime_env(pool)
        self._entrypoint = _entrypoint(pool.command, section.text("token_file"))
        self._name = re.compile(rf"{re.escape(pool.name)}-(0|[1-9][0-9]{{0,2}})(?P<canceller>\.cancel\.[0-9a-f]+)?")
        self._connected: JobsClient | None = None
        self._since: dict[tuple[str, JobState], float] = {}
        """When each job, by uid, was first seen in its state. Ray's timestamps come from other machines' clocks."""
        self._stopped: dict[str, float] = {}
        """When each job, by uid, was last asked to stop."""
        self._cancellers: set[str] = set()
        """The names of the existing jobs that run `_CANCEL`."""

    @property
    def place(self) -> str:
        return f"Ray at {without_userinfo(self._address)}"

    def jobs(self) -> Sequence[Job]:
        with engine_errors(self.place):
            listed = self._client().list_jobs()
        now = time.monotonic()
        since = dict[tuple[str, JobState], float]()
        jobs: list[Job] = []
        cancellers: list[Job] = []
        for found in listed:
            name = found.submission_id or ""
            metadata = found.metadata or {}
            match = self._name.fullmatch(name)
            if match and (metadata.get(f"{_PREFIX}pool") == self._pool.name or _is_remnant(found)):
                tags = {key.removeprefix(_PREFIX): value for key, value in metadata.items()}
                uid = _uid(found)
                state = _STATES[found.status.value]
                since[uid, state] = self._since.get((uid, state), now)
                job = Job(name, uid, state, tags, self._problem(found, now - since[uid, state]))
                (cancellers if match["canceller"] else jobs).append(job)
        self._since = since
        self._stopped = {job.uid: self._stopped[job.uid] for job in jobs if job.uid in self._stopped}
        self._cancellers = {job.name for job in cancellers}
        for job in cancellers:
            if has_ended(job):
                self.delete(job)
        return jobs

    def create(self, launch: Launch) -> bool:
        resources = self._pool.resources
        variables = {
            # Ray would otherwise kill a stopped agent after three seconds.
            "RAY_JOB_STOP_WAIT_TIME_S": str(math.ceil(self._pool.agent.grace_s) + 15),
            **self._runtime_env.get("env_vars", {}),
            **launch.environment,
        }
        with engine_errors(self.place):
            try:
                self._client().submit_job(
                    entrypoint=self._entrypoint,
                    submission_id=launch.name,
                    runtime_env={**self._runtime_env, "env_vars": variables},
                    metadata={_PREFIX + key: value for key, value in {**launch.tags, "pool": self._pool.name}.items()},
                    entrypoint_num_cpus=resources.cpu,
                    entrypoint_num_gpus=resources.gpu,
                    entrypoint_memory=resources.memory_bytes,
                    entrypoint_resources=dict(resources.custom) or None,
                )
            except RayRefusedError as error:
                if "already exists" not in error.body:
                    raise
                if self._belongs_to_another_program(launch.name):
                    raise RayRefusedError(error.status, "another program has a job with this name. Rename the pool") from None
                return False
        return True

    def stop(self, job: Job) -> None:
        now = time.monotonic()
        if now - self._stopped.get(job.uid, -math.inf) < self._pool.agent.grace_s + STOP_AGAIN_S:
            return
        # A job that has only just been submitted usually starts by itself, and can then be stopped in the ordinary way.
        if job.state == "pending" and now - self._since.get((job.uid, "pending"), now) < REUSE_S:
            return
        with engine_errors(self.place):
            if not self._is_current(job):
                return
            self._ignore_if_gone(self._client().stop_job, job.name)
            if (job.state == "pending" or job.uid in self._stopped) and not self._has_canceller(job):
                self._client().submit_job(
                    entrypoint=shlex.join(["python", "-c", _CANCEL, job.name]),
                    submission_id=f"{job.name}.cancel.{secrets.token_hex(4)}",
                    metadata={f"{_PREFIX}pool": self._pool.name},
                )
        self._stopped[job.uid] = now

    def delete(self, job: Job) -> None:
        ended_s = time.monotonic() - self._since.get((job.uid, job.state), math.inf)
        if ended_s >= REUSE_S and not self._has_canceller(job):
            with engine_errors(self.place):
                if self._is_current(job):
                    self._ignore_if_gone(self._client().delete_job, job.name)

    def close(self) -> None:
        self._connected = None

    def _client(self) -> JobsClient:
        if self._connected is None:
            self._connected = JobsClient(self._address, self._ca or True)
        return self._connected

    def _has_canceller(self, job: Job) -> bool:
        return any(name.startswith(f"{job.name}.") for name in self._cancellers)

    def _details(self, name: str) -> Any:
        try:
            return self._client().get_job_info(name)
        except RayRefusedError as error:
            if error.status != 404:
                raise
            return None

    def _is_current(self, job: Job) -> bool:
        """Returns whether the name still belongs to this job. Ray's requests have no precondition that would check this."""
        found = self._details(job.name)
        return found is not None and _uid(found) == job.uid

    def _belongs_to_another_program(self, name: str) -> bool:
        found = self._details(name)
        return found is not None and not _is_remnant(found) and (found.metadata or {}).get(f"{_PREFIX}pool") != self._pool.name

    @staticmethod
    def _ignore_if_gone(request: Callable[[str], object], name: str) -> None:
        """Sends a request for a job that a second pool process may just have deleted or replaced."""
        try:
            request(name)
        except RayRefusedError as error:
            if error.status != 404 and "non-terminal state" not in error.body and "does not exist" not in error.body:
                raise

    def _problem(self, found: Any, seconds: float) -> str:
        if found.status.value == "PENDING" and seconds >= PENDING_S:
            resources = self._pool.resources
            amounts = {"cpu": resources.cpu, "gpu": resources.gpu, "memory": resources.memory_bytes, **resources.custom}
            wanted = ", ".join(f"{name}={amount:.15g}" for name, amount in amounts.items() if amount) or "none requested"
            return f"Ray is waiting for resources ({wanted}) or installing the runtime environment. Check `ray status`"
        if found.status.value == "STOPPED":
            return "it was stopped"
        if found.status.value != "FAILED":
            return ""
        message = str(found.message or "Ray gave no reason")
        if found.driver_exit_code is None:
            return message
        # The message ends with the log, to which Ray adds lines of its own. Earlier jobs with this name wrote to the same log.
        log = message.partition("\n")[2].rpartition("Runtime env is setting up.")[2]
        output = log.replace(f"Running entrypoint for job {found.submission_id}: {found.entrypoint}\n", "").strip()
        return f"exit code {found.driver_exit_code}" + (f": {output.splitlines()[-1].lstrip(' |')}" if output else "")


def _uid(found: Any) -> str:
    return str((found.metadata or {}).get(f"{_PREFIX}agent") or found.submission_id)


def _is_remnant(found: Any) -> bool:
    """Returns whether Ray's monitor has written this record for a job that had already been deleted."""
    return not found.metadata and bool(found.entrypoint == "Entrypoint not found.")


def _address(pool: PoolFile) -> str:
    address = pool.section.text("address")
    if address is None:
        given = [os.environ.get(name, "") for name in (ADDRESS_VARIABLE, "RAY_ADDRESS")]
        return next((one for one in given if one.startswith(("http://", "https://"))), DEFAULT_ADDRESS).rstrip("/")
    if not re.fullmatch(r"https?://[^\s/]+\S*", address):
        raise pool.section.wrong("address", f"the URL of Ray's dashboard, such as {DEFAULT_ADDRESS}")
    return address.rstrip("/")


def _entrypoint(command: Sequence[str], token_file: str | None) -> str:
    """Returns the shell command of a job. The token comes from a file, because Ray shows and logs everything it is sent."""
    start = f"exec {shlex.join(command)}"
    if token_file is None:
        return start
    return f"TASKQUORUM_TOKEN=$(cat -- {shlex.quote(token_file)}) && export TASKQUORUM_TOKEN && {start}"
