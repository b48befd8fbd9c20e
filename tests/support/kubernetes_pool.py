"""Prepares a Kubernetes cluster for a pool, with the namespace and the permissions of docker/kubernetes-pool."""

import contextlib
from pathlib import Path
from typing import Any, Self

import yaml

from tests.support.kubernetes_cluster import MANIFESTS, START_S, KubernetesCluster
from tests.support.kubernetes_kubelet import Image
from tests.support.waiting import until

POOL_MANIFESTS = MANIFESTS / "kubernetes-pool"
NAMESPACE = "taskquorum-agents"
ACCOUNT = "taskquorum-pool"
IMAGE = "registry.example.org/work:1"


class KubernetesSite:
    """A cluster on which a pool process has only the permissions that we ship. Use it as a context manager."""

    engine = "kubernetes"

    def __init__(self, directory: Path) -> None:
        self.cluster = KubernetesCluster(directory / "kubernetes")
        self.environment: dict[str, str] = {}
        self._directory = directory
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as stack:
            cluster = stack.enter_context(self.cluster)
            files = [f"--filename={POOL_MANIFESTS / name}" for name in ("namespace.yaml", "access.yaml")]
            cluster.kubectl("apply", f"--namespace={NAMESPACE}", *files)
            cluster.kubelet.images[IMAGE] = Image(self._directory)
            until(lambda: cluster.api.find("serviceaccounts/default", NAMESPACE), "the namespace accepts pods", START_S)
            until(lambda: self.is_allowed(ACCOUNT, "create", "jobs"), "the role is in force", START_S)
            self.environment = {"KUBECONFIG": str(cluster.kubeconfig_of(ACCOUNT, NAMESPACE))}
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def settings(self) -> dict[str, Any]:
        """Returns the keys that a pool file needs here. The pod's settings are those of the pool file that we ship."""
        shipped = yaml.safe_load((POOL_MANIFESTS / "pool.yaml").read_text())
        return {"image": IMAGE, "kubernetes": {"pod": shipped["kubernetes"]["pod"]}}

    def leftovers(self, pool: str = "") -> list[str]:
        """Returns the jobs and pods that exist in any state, for one pool or for all."""
        query = "?labelSelector=taskquorum/pool" + (f"={pool}" if pool else "")
        found = {resource: self.cluster.api.items(resource + query, NAMESPACE) for resource in ("jobs", "pods")}
        return [f"{resource}/{item['metadata']['name']}" for resource, items in found.items() for item in items]

    def is_allowed(self, account: str, verb: str, resource: str, namespace: str = NAMESPACE) -> bool:
        """Returns whether RBAC allows a request of one of the namespace's service accounts."""
        attributes = {"namespace": namespace, "verb": verb, "resource": resource, "group": "batch" if resource == "jobs" else ""}
        review = {"spec": {"user": f"system:serviceaccount:{NAMESPACE}:{account}", "resourceAttributes": attributes}}
        return bool(self.cluster.api.call("POST", "subjectaccessreviews", body=review)["status"]["allowed"])
