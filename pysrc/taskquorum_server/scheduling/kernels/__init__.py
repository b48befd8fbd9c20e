"""Placement kernels: plain functions on arrays that numba compiles to machine code."""
