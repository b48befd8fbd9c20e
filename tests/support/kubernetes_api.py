"""Sends a test's own requests to the Kubernetes API server, as its administrator."""

import json
import ssl
from pathlib import Path
from typing import Any

import urllib3

Item = dict[str, Any]
GROUPS = {
    "jobs": "apis/batch/v1",
    "deployments": "apis/apps/v1",
    "statefulsets": "apis/apps/v1",
    "roles": "apis/rbac.authorization.k8s.io/v1",
    "rolebindings": "apis/rbac.authorization.k8s.io/v1",
    "subjectaccessreviews": "apis/authorization.k8s.io/v1",
}
"""The API group of each resource that is not in the core group."""


class RefusedError(Exception):
    """The API server responded with an error."""

    def __init__(self, status: int, body: bytes) -> None:
        super().__init__(f"{status}: {body.decode(errors='replace')}")
        self.status = status


class Api:
    """A thread-safe client. A `path` is a resource with an optional name, subresource and query, such as `pods/a/status`."""

    def __init__(self, port: int, ca: Path, token: str) -> None:
        self.port = port
        self.ca = ca
        self._token = token
        context = ssl.create_default_context(cafile=ca)
        self._connections = urllib3.HTTPSConnectionPool("127.0.0.1", port, ssl_context=context, maxsize=4, timeout=60)

    def call(self, method: str, path: str, namespace: str = "", body: object = None) -> Item:
        """Sends one request and returns the response. PATCH takes a JSON merge patch."""
        group = GROUPS.get(path.partition("?")[0].partition("/")[0], "api/v1")
        url = f"/{group}/namespaces/{namespace}/{path}" if namespace else f"/{group}/{path}"
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": content_type}
        response = self._connections.request(method, url, body=None if body is None else json.dumps(body), headers=headers)
        if response.status >= 400:
            raise RefusedError(response.status, response.data)
        item: Item = response.json()
        return item

    def items(self, resource: str, namespace: str = "") -> list[Item]:
        found: list[Item] = self.call("GET", resource, namespace)["items"]
        return found

    def find(self, path: str, namespace: str = "") -> Item | None:
        """Returns an object, or None if it does not exist."""
        try:
            return self.call("GET", path, namespace)
        except RefusedError as error:
            if error.status != 404:
                raise
            return None

    def token_of(self, account: str, namespace: str) -> str:
        """Issues a token for a service account."""
        return str(self.call("POST", f"serviceaccounts/{account}/token", namespace, {"spec": {}})["status"]["token"])

    def is_ready(self) -> bool:
        try:
            headers = {"Authorization": f"Bearer {self._token}"}
            return self._connections.request("GET", "/readyz", headers=headers, retries=False).status == 200
        except urllib3.exceptions.HTTPError:
            return False

    def close(self) -> None:
        self._connections.close()
