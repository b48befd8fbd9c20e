"""Runs a private Kubernetes control plane for tests: etcd, the API server, the controller manager and the scheduler.

These are the real programs, with RBAC and the default admission plugins. Only the kubelet is played by `kubernetes_kubelet.py`.
They are only started in a network namespace that has nothing but loopback (see `seaweedfs.isolated`).
"""

import contextlib
import ipaddress
import json
import os
import secrets
import shutil
import socket
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.kubernetes_api import Api
from tests.support.kubernetes_kubelet import WITH_PARENT, Kubelet
from tests.support.ports import held_ports
from tests.support.process import Process
from tests.support.skip import Skip
from tests.support.waiting import until

MANIFESTS = Path(__file__).resolve().parents[2] / "docker"
START_S = 180.0
CONTROLLERS = "job,ttl-after-finished,garbagecollector,resourcequota,serviceaccount,statefulset,deployment,replicaset"
"""The controllers that act on our manifests and jobs. The node controller is left out, so the kubelet needs no heartbeats."""


def program(name: str) -> str:
    """Returns the path of a program, from `make kubernetes` or from the PATH. Raises Skip if it is not installed."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "taskquorum"
    found = shutil.which(name, path=cache / "kubernetes" / "bin") or shutil.which(name)
    if found is None:
        raise Skip(f"{name} is not installed. Run `make kubernetes`.")
    return found


class KubernetesCluster:
    """A control plane with one machine. Use it as a context manager.

    Attributes:
        api: A client with all permissions.
        kubeconfig: A kubeconfig file with all permissions.
        kubelet: Runs the pods.
        api_server: The API server's process, for tests that stop it.
    """

    def __init__(self, directory: Path) -> None:
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "Kubernetes must run in a namespace with only loopback"
        self.directory = directory
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as self._stack:
            self._start()
            self._stack = self._stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _start(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        port, etcd_port, peer_port = self._stack.enter_context(held_ports(3))
        certificate, key = _write_certificate(self.directory)
        token, tokens = secrets.token_hex(16), self.directory / "tokens.csv"
        tokens.write_text(f"{token},admin,admin,system:masters\n")
        self.api = self._stack.enter_context(contextlib.closing(Api(port, certificate, token)))
        self.kubeconfig = self._write_kubeconfig("admin", token, "default")

        etcd, peer = f"http://127.0.0.1:{etcd_port}", f"http://127.0.0.1:{peer_port}"
        self._run(
            "etcd",
            f"--data-dir={self.directory / 'etcd'}",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        )
        self.api_server = self._run(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={port}",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://127.0.0.1",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            # With this plugin, no pod could be scheduled on a new machine until the node controller had seen it become ready.
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        self.wait_until_ready()
        options = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        self._run("kube-controller-manager", *options, f"--controllers={CONTROLLERS}")
        self._run("kube-scheduler", *options)
        self.kubelet = self._stack.enter_context(Kubelet(self.api, self.directory / "pods"))
        until(lambda: self.api.find("serviceaccounts/default", "default"), "the controller manager runs", START_S)

    def _run(self, name: str, *arguments: str) -> Process:
        process = Process([*WITH_PARENT, program(name), *arguments], self.directory / f"{name}.log")
        process.start()
        # The data is thrown away, so there is no reason to wait for a clean shutdown.
        self._stack.callback(process.kill)
        return process

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.api_server.alive, f"the API server has exited:\n{self.api_server.log_tail()}"
            return self.api.is_ready()

        until(is_ready, "the API server is ready", START_S)

    def kubectl(self, *arguments: str | Path, text: str | None = None) -> str:
        """Runs kubectl with `text` as its input, and returns its output. A warning from the server counts as a failure."""
        command = [program("kubectl"), f"--kubeconfig={self.kubeconfig}", f"--cache-dir={self.directory / 'cache'}"]
        command += ["--warnings-as-errors", *map(str, arguments)]
        done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def kubeconfig_of(self, account: str, namespace: str) -> Path:
        """Writes a kubeconfig file that has only the permissions of a service account."""
        return self._write_kubeconfig(f"{namespace}-{account}", self.api.token_of(account, namespace), namespace)

    def _write_kubeconfig(self, name: str, token: str, namespace: str) -> Path:
        cluster = {"server": f"https://127.0.0.1:{self.api.port}", "certificate-authority": str(self.api.ca)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": namespace}}],
        }
        path = self.directory / f"{name}.kubeconfig"
        path.write_text(json.dumps(config))
        return path


def _write_certificate(directory: Path) -> tuple[Path, Path]:
    """Writes a self-signed certificate for 127.0.0.1 and its key, which also signs the tokens of service accounts."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "kubernetes")])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), 1, now - timedelta(hours=1), now + timedelta(days=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem, files = serialization.Encoding.PEM, (directory / "server.pem", directory / "server.key")
    files[0].write_bytes(certificate.public_bytes(pem))
    files[1].write_bytes(key.private_bytes(pem, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()))
    return files
