"""Claims, locks, keys, graphs, GPUs, budgets and full memory together under random faults (docs/internals/testing.md)."""
