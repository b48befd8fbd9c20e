"""Runs the agents of a pool as Ray jobs (see docs/integrations/ray.md). It needs the extra `ray`."""

from taskquorum.integrations.ray.engine import RayEngine

__all__ = ["RayEngine"]
