"""Placement in machine code: free functions on arrays, compiled by numba."""
