"""Derives the state of a pool's job from its Kubernetes Job and pods, and explains why it has failed or cannot start."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from taskquorum.integrations.kubernetes.connection import Item
from taskquorum.integrations.kubernetes.manifest import CONTAINER, TAG_PREFIX
from taskquorum.pools.engine import Job, JobState

_JOB_NAME: Final = "batch.kubernetes.io/job-name"
_JOB_UID: Final = "batch.kubernetes.io/controller-uid"
_STARTING: Final = ("ContainerCreating", "PodInitializing")
_PULL_FAILURES: Final = ("ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull", "RegistryUnavailable")
_DELETED: Final = "the job's pod was deleted or evicted before the agent had finished"

LastWarning = Callable[[Item], str]
"""Returns the latest warning event about an object, or an empty string."""


def read_jobs(jobs: list[Item], pods: list[Item], last_warning: LastWarning) -> list[Job]:
    """Returns one job for each name that is in use. A pod that has outlived its Job keeps the name in use until it ends."""
    by_job: dict[str, list[Item]] = {}
    found = {}
    for pod in sorted(pods, key=lambda pod: pod["metadata"]["creationTimestamp"]):
        labels = pod["metadata"]["labels"]
        if _JOB_UID in labels and _JOB_NAME in labels:
            by_job.setdefault(labels[_JOB_UID], []).append(pod)
            if not _has_ended(pod):
                found[labels[_JOB_NAME]] = Job(labels[_JOB_NAME], labels[_JOB_UID], "stopping", _tags(pod))
    for job in jobs:
        name = job["metadata"]["name"]
        uid = job["metadata"]["uid"]
        state, problem = _job_state(job, by_job.get(uid, []), last_warning)
        found[name] = Job(name, uid, state, _tags(job), problem)
    return list(found.values())


def _job_state(job: Item, pods: list[Item], last_warning: LastWarning) -> tuple[JobState, str]:
    if "deletionTimestamp" in job["metadata"]:
        return "stopping", ""
    if pods:
        # The Job's own status follows the pod's with a delay of a second or more, and has fewer details.
        return _pod_state(([pod for pod in pods if not _has_ended(pod)] or pods)[-1], last_warning)
    status = job.get("status", {})
    uncounted = status.get("uncountedTerminatedPods", {})
    if status.get("succeeded") or uncounted.get("succeeded"):
        return "succeeded", ""
    failure = _condition(job, "Failed", "True")
    if failure and failure.get("reason") != "BackoffLimitExceeded":
        return "failed", f"Kubernetes ended the job ({_reason(failure)})"
    if failure or status.get("failed") or uncounted.get("failed"):
        return "failed", _DELETED
    if job["spec"].get("suspend"):
        return "pending", "the job is suspended. A queueing system such as Kueue may not have admitted it yet"
    warning = last_warning(job)
    return "pending", warning and f"Kubernetes cannot create the job's pod ({warning})"


def _pod_state(pod: Item, last_warning: LastWarning) -> tuple[JobState, str]:
    status = pod["status"]
    containers = [*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())]
    agent: Item = next((each["state"] for each in containers if each["name"] == CONTAINER), {})
    if "deletionTimestamp" in pod["metadata"] and not _has_ended(pod):
        return "stopping", ""
    # A sidecar can keep the pod running after the agent has exited.
    if status["phase"] == "Succeeded" or agent.get("terminated", {}).get("exitCode") == 0:
        return "succeeded", ""
    if status["phase"] == "Failed" or "terminated" in agent:
        return "failed", _failure(pod, containers)
    if "running" in agent:
        return "running", ""
    if unscheduled := _condition(pod, "PodScheduled", "False"):
        return "pending", f"no machine can run the pod ({_reason(unscheduled)})"
    for container in containers:
        waiting = container["state"].get("waiting", {})
        if waiting.get("reason") in _PULL_FAILURES:
            advice = "Check the image's name and the pod's imagePullSecrets"
            return "pending", f"cannot pull the image {container['image']} ({_reason(waiting)}). {advice}"
        if waiting.get("reason") not in (None, *_STARTING):
            return "pending", f"cannot start the container {container['name']} ({_reason(waiting)})"
    # A volume or a network that cannot be set up appears only in the events.
    warning = last_warning(pod)
    return "pending", warning and f"cannot start the pod ({warning})"


def _failure(pod: Item, containers: list[Item]) -> str:
    if disruption := pod["status"] if "reason" in pod["status"] else _condition(pod, "DisruptionTarget", "True"):
        return f"Kubernetes ended the pod ({_reason(disruption)})"
    if "deletionTimestamp" in pod["metadata"]:
        return _DELETED
    failed = [each for each in containers if each["state"].get("terminated", {}).get("exitCode")]
    if not failed:
        return "the pod failed without a reason"
    container = next((each for each in failed if each["name"] == CONTAINER), failed[0])
    ending = container["state"]["terminated"]
    subject = "the agent" if container["name"] == CONTAINER else f"the container {container['name']}"
    output = ending.get("message", "").strip()
    if ending.get("reason") == "OOMKilled":
        return f"{subject} ran out of memory and was killed (OOMKilled). Raise resources.memory in the pool file"
    if ending.get("reason") not in (None, "Error"):
        return f"{subject} could not run ({_reason(ending)})"
    return f"{subject} exited with code {ending['exitCode']}" + (f". Its output ends with:\n{output}" if output else "")


def _has_ended(pod: Item) -> bool:
    return pod["status"]["phase"] in ("Succeeded", "Failed")


def _condition(item: Item, kind: str, status: str) -> Item | None:
    conditions: list[Item] = item.get("status", {}).get("conditions", [])
    return next((each for each in conditions if (each["type"], each["status"]) == (kind, status)), None)


def _reason(item: Item) -> str:
    return ": ".join(text.strip().rstrip(".") for text in (item.get("reason"), item.get("message")) if text)


def _tags(item: Item) -> dict[str, str]:
    annotations: dict[str, str] = item["metadata"].get("annotations", {})
    return {key.removeprefix(TAG_PREFIX): value for key, value in annotations.items() if key.startswith(TAG_PREFIX)}
