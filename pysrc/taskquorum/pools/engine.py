"""The interface between a pool and the engine that runs its jobs.

A pool's jobs have the numbered names `POOL-0`, `POOL-1` and so on. An engine refuses to create a name twice, and frees a name
only when the job's processes have ended. These two rules keep any number of pool processes within the maximum.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, Protocol

from taskquorum.errors import TaskquorumError

JobState = Literal["pending", "running", "stopping", "succeeded", "failed"]
"""A job is `stopping` while it is being stopped or deleted. Only in `succeeded` and `failed` is it certain to have no process."""


class EngineError(TaskquorumError):
    """Raised when the engine cannot be reached or rejects a request. The message is shown to users."""

    retryable = True


@dataclass(frozen=True, slots=True)
class Launch:
    """The values that distinguish one new job from the other jobs of its pool."""

    name: str
    environment: Mapping[str, str]
    """All variables of the job, including `env` from the pool file. They never include a token."""
    tags: Mapping[str, str]
    """Values that the engine stores with the job and returns in `Job.tags`."""


@dataclass(frozen=True, slots=True)
class Job:
    """A job as the engine reports it."""

    name: str
    uid: str
    """Distinguishes this job from earlier and later jobs with the same name."""
    state: JobState
    tags: Mapping[str, str]
    problem: str = ""
    """Why the job has failed or is still pending. It is empty for a job that is starting normally."""


class Engine(Protocol):
    """Runs the jobs of one pool. Every call has a timeout, and raises `EngineError` if it fails."""

    @property
    def place(self) -> str:
        """Where the jobs run, such as `Ray at http://127.0.0.1:8265`."""

    def jobs(self) -> Sequence[Job]:
        """Returns the pool's jobs in every state, and no jobs of other pools or programs."""

    def create(self, launch: Launch) -> bool:
        """Creates a job that the engine never restarts. Returns False if the name is taken."""

    def stop(self, job: Job) -> None:
        """Sends SIGTERM to a pending or running job, and SIGKILL after the grace period. Does nothing if the job is gone."""

    def delete(self, job: Job) -> None:
        """Deletes a job that has ended, so that its name becomes free. Does nothing if the job is gone."""

    def close(self) -> None:
        """Closes the connections. The jobs keep running."""
