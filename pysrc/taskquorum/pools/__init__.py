"""Pools, which start agents as jobs of an engine such as Ray or Kubernetes while tasks wait (see docs/guides/pools.md)."""
