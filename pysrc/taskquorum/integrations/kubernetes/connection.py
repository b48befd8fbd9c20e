"""Connects to the Kubernetes API server, with a kubeconfig file or as the service account of the pool's own pod."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import urllib3
import yaml
from kubernetes import client, config

from taskquorum.pools.engine import EngineError
from taskquorum.pools.pool_file import PoolFile
from taskquorum.pools.yaml_section import PoolFileError

Item = dict[str, Any]
"""A Kubernetes object as JSON."""

TIMEOUT_S: Final = (3.0, 15.0)
"""Timeouts for connecting and for reading a response."""
_OWN_NAMESPACE: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount/namespace")
_GROUPS: Final = {"jobs": "apis/batch/v1", "pods": "api/v1", "events": "api/v1"}
_ACTIONS: Final = {"GET": "list", "POST": "create", "DELETE": "delete"}
_BAD_CONFIGURATION: Final = (config.ConfigException, yaml.YAMLError, OSError, ValueError, TypeError, AttributeError, KeyError)
"""The client library does not check the structure of a kubeconfig file, so a malformed one can raise any of these."""


class RejectedError(EngineError):
    """Raised when the API server responds with an error. `status` is the HTTP status, and `reason` is the server's message."""

    def __init__(self, message: str, status: int, reason: str) -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason


class Connection:
    """Sends requests for the objects of one namespace.

    The library handles credentials, TLS and proxies. Its model classes are not used, because they drop unknown fields, and
    importing them takes more than a second and 100 MB.
    """

    def __init__(self, pool: PoolFile) -> None:
        """Reads the credentials. Raises `PoolFileError` if there are none."""
        section = pool.section
        named = section.text("kubeconfig")
        self._context = section.text("context")
        self._files = str(pool.path.parent / os.path.expanduser(named)) if named else _default_kubeconfig()
        if self._files is None and (self._context or "KUBERNETES_SERVICE_HOST" not in os.environ):
            raise pool.root.error(
                "no Kubernetes cluster is configured, because ~/.kube/config does not exist. Set KUBECONFIG or "
                "kubernetes.kubeconfig, or run the pool in a pod without kubernetes.context",
                "kubernetes",
                "context",
            )
        try:
            namespace = self._choose_context(pool) if self._files else _OWN_NAMESPACE.read_text().strip()
            self._client = self._connect()
        except _BAD_CONFIGURATION as error:
            if isinstance(error, PoolFileError):
                raise
            source = f"the kubeconfig {self._files}" if self._files else "the token of the pod's service account"
            advice = "Check it with `kubectl config view`" if self._files else "Set automountServiceAccountToken: true"
            raise section.error(f"cannot read {source}: {_describe(error)}. {advice}", "kubeconfig") from None
        self.host = str(self._client.configuration.host)
        self.namespace = section.text("namespace") or namespace

    def _choose_context(self, pool: PoolFile) -> str:
        """Fixes the context, so that `kubectl config use-context` does not move a running pool. Returns its namespace."""
        files = list(config.kube_config.KubeConfigMerger(self._files).config_files.values())  # type: ignore[no-untyped-call]
        if not files:
            raise ValueError("the file does not exist")
        # As for kubectl, the first file wins. The library would take the current context from the last one.
        contexts = {each["name"]: each["context"] for file in reversed(files) for each in file.get("contexts") or ()}
        self._context = self._context or next(filter(None, (file.get("current-context") for file in files)), None)
        if self._context not in contexts:
            missing = f"context {self._context!r}" if self._context else "current context"
            choices = ", ".join(list(contexts)[:10]) or "(none)"
            message = f"the kubeconfig {self._files} has no {missing}. Set kubernetes.context to one of: {choices}"
            raise pool.section.error(message, "context")
        return str(contexts[self._context].get("namespace") or "default")

    def _connect(self) -> client.ApiClient:
        # The pool repeats a failed request in its next round.
        settings = client.Configuration(host="", retries=False)
        if self._files:
            config.load_kube_config(self._files, self._context, settings, persist_config=False)  # type: ignore[no-untyped-call]
        else:
            config.load_incluster_config(settings)  # type: ignore[no-untyped-call]
        if not settings.host:
            raise ValueError("its cluster has no server")
        return client.ApiClient(settings)

    def items(self, resource: str, **selectors: str) -> list[Item]:
        """Lists the objects that match `labelSelector` or `fieldSelector`."""
        found: list[Item] = self.request("GET", resource, query=selectors)[0]["items"]
        return found

    def request(
        self, method: str, resource: str, name: str = "", query: Mapping[str, str] | None = None, body: Item | None = None
    ) -> tuple[Item, str]:
        """Returns the response and the server's warnings. Raises `RejectedError`, or `EngineError` if no response arrives."""
        path = f"/{_GROUPS[resource]}/namespaces/{{namespace}}/{resource}" + ("/{name}" if name else "")
        try:
            request = self._client.param_serialize(
                method,
                path,
                {"namespace": self.namespace, "name": name},
                list((query or {}).items()),
                {"Accept": "application/json", "Content-Type": "application/json"},
                body,
                auth_settings=["BearerToken"],
            )
            response = self._client.call_api(*request, _request_timeout=TIMEOUT_S)
            data = response.read()  # type: ignore[no-untyped-call]
            # If the program that provides the token fails, the library logs that and sends anonymous requests.
            is_unknown = response.status == 401 or (response.status == 403 and b"system:anonymous" in data)
            if is_unknown:
                # The credentials may have been renewed since they were read.
                stale, self._client = self._client, self._connect()
                stale.close()  # type: ignore[no-untyped-call]
        except (urllib3.exceptions.HTTPError, client.ApiException, *_BAD_CONFIGURATION) as error:
            raise EngineError(f"cannot reach the Kubernetes API server at {self.host}: {_describe(error)}") from None
        item = _parse(data)
        if item is not None and response.status < 300:
            return item, response.headers.get("Warning", "")
        reason = str((item or {}).get("message") or f"the response (HTTP {response.status}) is not from an API server")
        message = f"cannot {_ACTIONS[method]} {resource} in the Kubernetes namespace {self.namespace}: {reason.rstrip('.')}"
        if is_unknown:
            message += f". Renew the credentials in {self._files or 'the service account'}, or log in again"
        elif response.status == 403 and " cannot " in reason:
            message += ". Grant the pool the Role that the manual's Kubernetes page lists"
        raise RejectedError(message, response.status, reason)

    def close(self) -> None:
        self._client.close()  # type: ignore[no-untyped-call]


def _default_kubeconfig() -> str | None:
    """Returns the files that kubectl would read, or None if there are none."""
    usual = os.path.expanduser("~/.kube/config")
    return os.environ.get("KUBECONFIG") or (usual if os.path.exists(usual) else None)


def _parse(data: bytes) -> Item | None:
    """Returns None unless the data is a Kubernetes object. A proxy in front of the server can respond with anything."""
    try:
        item = json.loads(data)
    except ValueError:
        return None
    return item if isinstance(item, dict) and "kind" in item else None


def _describe(error: Exception) -> str:
    if isinstance(error, yaml.MarkedYAMLError):
        # The full message quotes the line, which may hold a token.
        return f"it is not valid YAML near line {error.problem_mark.line + 1 if error.problem_mark else 1}"
    if isinstance(error, TypeError | AttributeError | KeyError):
        return "it does not have the structure of a kubeconfig file"
    cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
    # The library's messages quote whole entries of the kubeconfig file, including their credentials.
    return re.sub(r"/\{.*\}", "", " ".join(str(cause).split())).rstrip(".")
