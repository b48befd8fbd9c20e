"""Turns a pool file into the manifest of a Kubernetes Job, and traces the API server's objections back to the file's lines."""

from __future__ import annotations

import math
import re
from typing import Any, Final

from taskquorum.integrations.kubernetes.connection import Item
from taskquorum.pools.engine import Launch
from taskquorum.pools.pool_file import PoolFile
from taskquorum.pools.yaml_section import PoolFileError

CONTAINER: Final = "agent"
POOL_LABEL: Final = "taskquorum/pool"
TAG_PREFIX: Final = "pool.taskquorum/"
"""Prefix of the annotations that hold a job's tags."""
FINISHED_TTL_S: Final = 3600
"""Kubernetes deletes a finished job after this time, in case the pool process is never started again."""
EXIT_S: Final = 15
"""Time for an agent to hand back its tasks and exit after its grace period."""

_CA_FOLDER: Final = "/var/run/taskquorum-ca"
_NAMESPACE: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")
_SECRET: Final = re.compile(r"[a-z0-9]([-.a-z0-9]{0,251}[a-z0-9])?")
_SECRET_KEY: Final = re.compile(r"[-._a-zA-Z0-9]{1,253}")
_NAMES: Final = {
    "namespace": (_NAMESPACE, "the name of a namespace, with lowercase letters, digits and '-'"),
    "token_secret": (_SECRET, "the name of a Secret, with lowercase letters, digits, '-' and '.'"),
    "token_key": (_SECRET_KEY, "a key of a Secret, with letters, digits, '-', '_' and '.'"),
    "ca_secret": (_SECRET, "the name of a Secret, with lowercase letters, digits, '-' and '.'"),
    "ca_key": (_SECRET_KEY, "a key of a Secret, with letters, digits, '-', '_' and '.'"),
}


class JobTemplate:
    """The part of the manifest that all jobs of a pool share."""

    def __init__(self, pool: PoolFile) -> None:
        """Raises `PoolFileError` for a mistake that can be found without the API server."""
        _check_settings(pool)
        _check_pod(pool)
        self._pool = pool
        self._pod = pool.section.section("pod").plain()

    def manifest(self, launch: Launch) -> Item:
        """Returns the Job for one agent."""
        pod = _merge(self._default_pod(launch), self._pod)
        labels = {**pod["metadata"]["labels"], POOL_LABEL: self._pool.name}
        tags = {TAG_PREFIX + key: value for key, value in launch.tags.items()}
        return {
            "apiVersion": "batch/v1",
            "kind": "Job",
            # Queueing systems such as Kueue read their labels from the Job.
            "metadata": {"name": launch.name, "labels": labels, "annotations": tags},
            "spec": {
                # The pool decides about retries.
                "backoffLimit": 0,
                # By default, a pod that is still terminating already counts as ended.
                "podReplacementPolicy": "Failed",
                "ttlSecondsAfterFinished": FINISHED_TTL_S,
                "template": _merge(pod, {"metadata": {"labels": labels, "annotations": tags}}),
            },
        }

    def _default_pod(self, launch: Launch) -> Item:
        pool = self._pool
        section = self._pool.section
        variables: list[Item] = [{"name": name, "value": _literal(value)} for name, value in launch.environment.items()]
        container: Item = {
            "name": CONTAINER,
            "image": pool.image,
            "command": [_literal(word) for word in pool.command],
            "resources": _resources(pool),
            # The end of the output becomes part of the pod's status, so the pool needs no permission to read logs.
            "terminationMessagePolicy": "FallbackToLogsOnError",
        }
        spec: Item = {
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": math.ceil(pool.agent.grace_s) + EXIT_S,
            # Kubernetes would otherwise add TASKQUORUM_* variables for the cluster's services.
            "enableServiceLinks": False,
            "containers": [container],
        }
        if "serviceAccountName" not in section.section("pod").section("spec"):
            spec["automountServiceAccountToken"] = False
        if secret := section.text("token_secret"):
            reference = {"name": secret, "key": section.text("token_key") or "TASKQUORUM_TOKEN"}
            variables.append({"name": "TASKQUORUM_TOKEN", "valueFrom": {"secretKeyRef": reference}})
        if secret := section.text("ca_secret"):
            # Only this key is mounted, because the Secret may also hold private keys.
            items = [{"key": section.text("ca_key") or "ca.pem", "path": "ca.pem"}]
            spec["volumes"] = [{"name": "taskquorum-ca", "secret": {"secretName": secret, "items": items}}]
            container["volumeMounts"] = [{"name": "taskquorum-ca", "mountPath": _CA_FOLDER, "readOnly": True}]
            variables.append({"name": "TASKQUORUM_CA", "value": f"{_CA_FOLDER}/ca.pem"})
        container["env"] = list({variable["name"]: variable for variable in variables}.values())
        return {"metadata": {"labels": {"taskquorum/client": "true"}}, "spec": spec}

    def mistake(self, objection: str) -> PoolFileError:
        """Returns the error for an objection of the API server, with the line of the first field that it names."""
        objection = re.sub(r'^Job in version "v1" cannot be handled as a Job: |^Job\.batch "[^"]*" is invalid: ', "", objection)
        message = f"Kubernetes rejects the job: {objection.replace('spec.template.', 'pod.')}"
        field = re.search(r"spec\.template\.([\w.\[\]]+)|(metadata\.labels)", objection)
        path = [int(part) if part.isdigit() else part for part in re.findall(r"\w+", field[1] or field[2])] if field else []
        is_top_level = path[:2] == ["spec", "containers"] and path[3:4] in (["resources"], ["env"], ["command"])
        if is_top_level and not _has(self._pod, path[:4]):
            return self._pool.root.error(message, path[3])
        return self._pool.section.error(message, "pod", *path)


def _check_settings(pool: PoolFile) -> None:
    section = pool.section
    section.only("kubeconfig", "context", *_NAMES, "pod")
    for key, (pattern, expected) in _NAMES.items():
        value = section.text(key)
        if value is not None and not pattern.fullmatch(value):
            # A value of token_secret that is not a name may be the token itself.
            shown = "" if key.startswith("token") else f", got {value!r}"
            raise section.error(f"kubernetes.{key} must be {expected}{shown}", key)
    for kind in ("token", "ca"):
        if f"{kind}_key" in section and f"{kind}_secret" not in section:
            raise section.error(f"kubernetes.{kind}_key needs kubernetes.{kind}_secret, the name of the Secret", f"{kind}_key")
    if not pool.image:
        raise pool.root.error("image is required on Kubernetes. Add a line such as `image: registry.example.org/work:1`", "image")
    for name in pool.resources.custom:
        if "/" not in name and not name.startswith(("ephemeral-storage", "hugepages-")):
            message = f"the resource {name!r} needs a domain on Kubernetes, such as example.com/{name}"
            raise pool.root.error(message, "resources", name)
    for name, amount in {"gpu": pool.resources.gpu or 0, **pool.resources.custom}.items():
        if amount != int(amount):
            raise pool.root.error(f"resources.{name} must be a whole number on Kubernetes, got {amount:g}", "resources", name)


def _check_pod(pool: PoolFile) -> None:
    """Refuses the fields of `pod` that would contradict the rest of the pool file."""
    pod = pool.section.section("pod")
    pod.only("metadata", "spec")
    metadata = pod.section("metadata")
    spec = pod.section("spec")
    metadata.only("labels", "annotations")
    for kind in ("labels", "annotations"):
        for key, value in metadata.section(kind).plain().items():
            if not isinstance(value, str):
                raise metadata.error(f"the value of {key} must be a string. Put it in quotes", kind, key)
    if spec.text("restartPolicy") not in (None, "Never"):
        raise spec.error("restartPolicy must be Never, because the pool replaces failed jobs. Remove it", "restartPolicy")
    containers = spec.plain().get("containers") or []
    if not _is_named(containers):
        raise spec.error(f"containers must be a list whose items have a name, such as `- name: {CONTAINER}`", "containers")
    for index, container in enumerate(containers):
        if container["name"] != CONTAINER:
            if "image" not in container:
                message = (
                    f"the container {container['name']!r} has no image. To change the agent's container, name it {CONTAINER}"
                )
                raise spec.error(message, "containers", index)
            continue
        for key, setting in (("image", "image"), ("command", "command"), ("args", "command")):
            if key in container:
                raise spec.error(f"set {setting} at the top of the pool file instead of {key} here", "containers", index, key)
        variables = container.get("env") or []
        if not _is_named(variables):
            raise spec.error("env must be a list whose items have a name, such as `- name: MODE`", "containers", index, "env")
        for place, variable in enumerate(variables):
            name = variable["name"]
            if name in ("TASKQUORUM_TOKEN", "TASKQUORUM_SERVER") or name.startswith("TASKQUORUM_AGENT_"):
                message = f"the pool sets {name}. Use the setting kubernetes.token_secret, server or agent instead"
                raise spec.error(message, "containers", index, "env", place)


def _resources(pool: PoolFile) -> Item:
    """CPU gets no limit, because a throttled agent can miss its heartbeats."""
    wanted = pool.resources
    amounts = {"memory": wanted.memory_bytes, "nvidia.com/gpu": wanted.gpu, **wanted.custom}
    limits = {name: str(int(amount)) for name, amount in amounts.items() if amount}
    if wanted.memory_bytes and wanted.memory_bytes % (1 << 20) == 0:
        limits["memory"] = f"{wanted.memory_bytes >> 20}Mi"
    cpu = {"cpu": f"{max(1, round(wanted.cpu * 1000))}m"} if wanted.cpu else {}
    return {"requests": cpu | ({"memory": limits["memory"]} if "memory" in limits else {}), "limits": limits}


def _literal(text: str) -> str:
    """Escapes text for a command or a variable, in which Kubernetes would expand `$(NAME)` and `$$`."""
    return text.replace("$", "$$")


def _merge(default: Any, given: Any) -> Any:
    """Merges mappings by key and lists by the `name` of their items. The given items keep their indexes, for error messages."""
    if isinstance(default, dict) and isinstance(given, dict):
        return default | {key: _merge(default.get(key), value) for key, value in given.items()}
    if _is_named(default) and _is_named(given):
        rest = {item["name"]: item for item in default}
        merged = [(rest.pop(item["name"], None), item) for item in given]
        # A variable has either a value or a source, so it is replaced as a whole.
        return [item if "valueFrom" in item else _merge(old, item) for old, item in merged] + list(rest.values())
    return default if given is None else given


def _is_named(items: Any) -> bool:
    return isinstance(items, list) and all(isinstance(item, dict) and isinstance(item.get("name"), str) for item in items)


def _has(value: Any, path: list[int | str]) -> bool:
    try:
        for part in path:
            value = value[part]
    except LookupError, TypeError:
        return False
    return True
