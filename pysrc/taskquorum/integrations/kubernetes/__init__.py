"""Runs the agents of a pool as Kubernetes Jobs (see docs/integrations/kubernetes.md)."""

from taskquorum.integrations.kubernetes.engine import KubernetesEngine

__all__ = ["KubernetesEngine"]
