"""Plays the kubelet of one machine: runs the first container of each pod as a process, and reports the pod's status.

The statuses and events have the reasons and messages that the real kubelet uses. An image is an entry in `Kubelet.images`, and
any other image cannot be pulled. A container is never restarted.
"""

import base64
import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Self

import urllib3

from tests.support.kubernetes_api import Api, Item, RefusedError

MACHINE = "machine-1"
CAPACITY = {"cpu": "64", "memory": "256Gi", "pods": "110"}
POLL_S = 0.05
WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"]
"""Prefix of a command that must not outlive the test, even if the test crashes."""
ACCOUNT_FOLDER = "secrets/kubernetes.io/serviceaccount"
LOG_TAIL_BYTES = 2048


@dataclass(frozen=True)
class Image:
    """The working directory and the entry point of an image. Its programs are those of the test's virtual environment."""

    directory: Path
    entrypoint: list[str] = field(default_factory=lambda: ["taskquorum"])


@dataclass
class Container:
    """A container that has been started."""

    pod: Item
    process: subprocess.Popen[bytes]
    log: Path
    started_at: str
    exit_reason: str = ""
    kill_at: float | None = None


class CannotStartError(Exception):
    """The container stays in the state `waiting`. The arguments are the reason and the message."""


class Kubelet:
    """Runs pods in a thread of its own. Use it as a context manager.

    Attributes:
        images: The images that can be pulled, by name.
        services: Replaces cluster DNS. Maps a service's `host:port` in variables and arguments to an address on loopback.
        most_running: The highest number of containers of jobs that have run at the same time.
        starts: The `time.time()` at which each container of a job was started.
    """

    def __init__(self, api: Api, directory: Path) -> None:
        self.images: dict[str, Image] = {}
        self.services: dict[str, str] = {}
        self.most_running = 0
        self.starts: list[float] = []
        self._api = api
        self._directory = directory
        self._containers: dict[str, Container] = {}
        self._reported: dict[str, Item] = {}
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="kubelet", daemon=True)

    def __enter__(self) -> Self:
        status = {"capacity": CAPACITY, "allocatable": CAPACITY, "conditions": [{"type": "Ready", "status": "True"}]}
        metadata = {"name": MACHINE, "labels": {"kubernetes.io/hostname": MACHINE}}
        self._api.call("POST", "nodes", body={"metadata": metadata, "status": status})
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join(120)

    def running(self, kind: str = "Job") -> list[Container]:
        """Returns the running containers whose pod belongs to an object of this kind."""
        alive = [each for each in list(self._containers.values()) if each.process.poll() is None]
        return [each for each in alive if kind in [owner["kind"] for owner in each.pod["metadata"].get("ownerReferences", ())]]

    def kill(self, container: Container, reason: str = "Error") -> None:
        """Kills all processes of a container. With the reason `OOMKilled`, it looks as if the kernel had done it."""
        container.exit_reason = reason
        with contextlib.suppress(ProcessLookupError):
            os.killpg(container.process.pid, signal.SIGKILL)

    def _run(self) -> None:
        try:
            while not self._stopping.wait(POLL_S):
                # A test may have stopped the API server.
                with contextlib.suppress(urllib3.exceptions.HTTPError, RefusedError):
                    self._sync_all()
        finally:
            for container in self._containers.values():
                self._discard(container)

    def _sync_all(self) -> None:
        pods = {pod["metadata"]["uid"]: pod for pod in self._api.items(f"pods?fieldSelector=spec.nodeName={MACHINE}")}
        for uid in self._containers.keys() - pods.keys():
            self._discard(self._containers.pop(uid))
        for pod in pods.values():
            try:
                self._sync(pod)
            except RefusedError as error:
                if error.status not in (404, 409):
                    print(f"kubelet: {error}", file=sys.stderr)

    def _discard(self, container: Container) -> None:
        if container.process.poll() is None:
            self.kill(container)
            container.process.wait(30)

    def _sync(self, pod: Item) -> None:
        metadata = pod["metadata"]
        container, is_deleted = self._containers.get(metadata["uid"]), "deletionTimestamp" in metadata
        if container is None and not is_deleted:
            try:
                container = self._containers[metadata["uid"]] = self._start(pod)
            except CannotStartError as error:
                self._report(pod, "Pending", {"waiting": {"reason": error.args[0], "message": error.args[1]}})
                return
            self.most_running = max(self.most_running, len(self.running()))
            if container in self.running():
                self.starts.append(time.time())

        if container is None:
            self._report(pod, "Failed", {"terminated": {"exitCode": 137, "reason": "ContainerStatusUnknown"}})
        elif container.process.poll() is None:
            self._report(pod, "Running", {"running": {"startedAt": container.started_at}})
            if is_deleted and container.kill_at is None:
                container.kill_at = time.monotonic() + metadata["deletionGracePeriodSeconds"]
                container.process.terminate()
            elif container.kill_at is not None and time.monotonic() > container.kill_at:
                self.kill(container)
            return
        elif pod["status"]["phase"] not in ("Succeeded", "Failed"):
            self._report(pod, "Failed" if container.process.returncode else "Succeeded", {"terminated": _ending(container)})
        if is_deleted and metadata["deletionGracePeriodSeconds"]:
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": metadata["uid"]}}
            self._api.call("DELETE", f"pods/{metadata['name']}", metadata["namespace"], options)

    def _report(self, pod: Item, phase: str, state: Item) -> None:
        metadata, spec = pod["metadata"], pod["spec"]["containers"][0]
        if self._reported.get(metadata["uid"]) == state:
            return
        status = {"name": spec["name"], "image": spec["image"], "ready": phase == "Running", "state": state}
        ready = {"type": "Ready", "status": str(phase == "Running")}
        conditions = [{"type": "PodScheduled", "status": "True"}, ready]
        patch = {"metadata": {"uid": metadata["uid"]}, "status": {"phase": phase, "conditions": conditions}}
        patch["status"]["containerStatuses"] = [status]
        self._api.call("PATCH", f"pods/{metadata['name']}/status", metadata["namespace"], patch)
        self._reported[metadata["uid"]] = state

    def _start(self, pod: Item) -> Container:
        spec, root = pod["spec"]["containers"][0], self._directory / pod["metadata"]["uid"]
        root.mkdir(parents=True, exist_ok=True)
        replacements = self.services | self._mount_volumes(pod, root)
        image = self._pull(pod)
        variables = self._variables(pod)

        def expand(text: str) -> str:
            text = re.sub(r"\$\$|\$\((\w+)\)", lambda found: variables.get(found[1], found[0]) if found[1] else "$", text)
            for old, new in replacements.items():
                text = text.replace(old, new)
            return text

        literal = {each["name"] for each in spec.get("env", ()) if "value" in each}
        environment = {"PATH": f"{Path(sys.executable).parent}:/usr/bin:/bin", "HOME": str(root), "PYTHONUNBUFFERED": "1"}
        environment |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(self._api.port)}
        environment |= {name: expand(value) if name in literal else value for name, value in variables.items()}
        command = [expand(word) for word in (*spec.get("command", image.entrypoint), *spec.get("args", ()))]
        if (root / "run").exists():
            # Client libraries read the token from a fixed path, so the container gets a /var/run of its own.
            command = [
                "unshare",
                "--mount",
                "sh",
                "-c",
                'mount -n --bind "$0" /var/run && exec "$@"',
                str(root / "run"),
                *command,
            ]
        with (root / "log").open("wb") as log:
            process = subprocess.Popen(
                [*WITH_PARENT, *command],
                cwd=image.directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        return Container(pod, process, root / "log", _now())

    def _pull(self, pod: Item) -> Image:
        name = pod["spec"]["containers"][0]["image"]
        if name in self.images:
            return self.images[name]
        failure = f'failed to pull and unpack image "{name}": failed to resolve reference "{name}": not found'
        if self._reported.get(pod["metadata"]["uid"]):
            raise CannotStartError("ImagePullBackOff", f'Back-off pulling image "{name}": ErrImagePull: {failure}')
        raise CannotStartError("ErrImagePull", failure)

    def _variables(self, pod: Item) -> dict[str, str]:
        spec, variables = pod["spec"]["containers"][0], {}
        for source in spec.get("envFrom", ()):
            variables |= self._secret(pod, source["secretRef"])
        for variable in spec.get("env", ()):
            name, source = variable["name"], variable.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                values = self._secret(pod, reference)
                if reference["key"] in values:
                    variables[name] = values[reference["key"]]
                elif not reference.get("optional"):
                    secret = f"{pod['metadata']['namespace']}/{reference['name']}"
                    raise CannotStartError(
                        "CreateContainerConfigError", f"couldn't find key {reference['key']} in Secret {secret}"
                    )
            elif reference := source.get("fieldRef"):
                variables[name] = pod["metadata"][reference["fieldPath"].removeprefix("metadata.")]
            else:
                variables[name] = variable.get("value", "")
        return variables

    def _secret(self, pod: Item, reference: Item) -> dict[str, str]:
        secret = self._api.find(f"secrets/{reference['name']}", pod["metadata"]["namespace"])
        if secret is None and not reference.get("optional"):
            raise CannotStartError("CreateContainerConfigError", f'secret "{reference["name"]}" not found')
        return {key: base64.b64decode(value).decode() for key, value in (secret or {}).get("data", {}).items()}

    def _mount_volumes(self, pod: Item, root: Path) -> dict[str, str]:
        """Writes the volumes below `root`, and returns the folder that takes the place of each mount path."""
        volumes, folders = {volume["name"]: volume for volume in pod["spec"].get("volumes", ())}, {}
        namespace = pod["metadata"]["namespace"]
        for mount in pod["spec"]["containers"][0].get("volumeMounts", ()):
            volume, folder, files = volumes[mount["name"]], root / "volumes" / mount["name"], {}
            if mount["mountPath"].endswith(ACCOUNT_FOLDER):
                folder, token = root / "run" / ACCOUNT_FOLDER, self._api.token_of(pod["spec"]["serviceAccountName"], namespace)
                files = {"token": token, "namespace": namespace, "ca.crt": self._api.ca.read_text()}
            elif "configMap" in volume:
                files = self._api.call("GET", f"configmaps/{volume['configMap']['name']}", namespace)["data"]
                folders[mount["mountPath"]] = str(folder)
            elif "secret" in volume:
                try:
                    files = self._secret(pod, volume["secret"] | {"name": volume["secret"]["secretName"]})
                except CannotStartError as error:
                    self._warn(pod, "FailedMount", f'MountVolume.SetUp failed for volume "{mount["name"]}" : {error.args[1]}')
                    raise CannotStartError("ContainerCreating", "") from None
                if items := volume["secret"].get("items"):
                    files = {item["path"]: files[item["key"]] for item in items}
                folders[mount["mountPath"]] = str(folder)
            folder.mkdir(parents=True, exist_ok=True)
            for name, text in files.items():
                (folder / name).write_text(text)
        return folders

    def _warn(self, pod: Item, reason: str, message: str) -> None:
        metadata = pod["metadata"]
        if metadata["uid"] not in self._reported:
            about = {"kind": "Pod"} | {key: metadata[key] for key in ("name", "namespace", "uid")}
            event = {"type": "Warning", "reason": reason, "message": message, "involvedObject": about, "lastTimestamp": _now()}
            self._api.call("POST", "events", metadata["namespace"], event | {"metadata": {"generateName": "kubelet-"}})


def _ending(container: Container) -> Item:
    """Returns the state of a container that has exited."""
    code = container.process.returncode
    reason = container.exit_reason or ("Error" if code else "Completed")
    state = {
        "exitCode": 128 - code if code < 0 else code,
        "reason": reason,
        "startedAt": container.started_at,
        "finishedAt": _now(),
    }
    if code and container.pod["spec"]["containers"][0]["terminationMessagePolicy"] == "FallbackToLogsOnError":
        state["message"] = container.log.read_bytes()[-LOG_TAIL_BYTES:].decode(errors="replace")
    return state


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
